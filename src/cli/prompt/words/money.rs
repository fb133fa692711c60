//! Recognises a sum of money in a note, so that a trade does not settle without the price that its author meant.

const CURRENCIES: [&str; 12] = [
    "eur", "usd", "gbp", "chf", "euros", "euro", "dollars", "dollar", "pounds", "cents", "cent",
    "ct",
];
const SIGNS: [char; 7] = ['$', '€', '£', '¥', '₹', '¢', '@'];
/// A number next to one of these is a price.
const PRICE_WORDS: [&str; 4] = ["price", "total", "each", "per"];
/// A number before one of these is not.
const UNITS: [&str; 9] = [
    "kwh", "kw", "kwp", "minutes", "hours", "days", "weeks", "months", "degrees",
];

/// The first word of a note that may be meant as the price: `4`, `May 4.20` or `May 4 EUR`, but not `May 2026`.
/// No list has every currency, so a leading number and any fraction count unless they are known to be something else.
pub(super) fn find<'a>(note: &[&'a str]) -> Option<&'a str> {
    let word = |place: Option<usize>| {
        let word = place.and_then(|place| note.get(place)).unwrap_or(&"");
        synod_input::word(
            word.trim_end_matches([',', '.', ';', ':', ')'])
                .trim_start_matches('('),
        )
    };
    let names_money = |word: &str| {
        CURRENCIES.contains(&word)
            || PRICE_WORDS.contains(&word)
            || word.strip_prefix(SIGNS) == Some("")
    };
    let is_money = |place: &usize| {
        let [before, this, after] = [place.checked_sub(1), Some(*place), Some(place + 1)].map(word);
        let is_other = is_date_or_version(&this) || UNITS.contains(&after.as_str());
        let leads = *place == 0 && !this.starts_with(|c: char| c.is_alphabetic() || c == '#');
        let has_currency =
            this.contains(SIGNS) || this.split(|c: char| !c.is_alphabetic()).any(names_money);
        this.contains(char::is_numeric)
            && !is_other
            && (leads
                || has_decimals(&this)
                || has_currency
                || names_money(&before)
                || names_money(&after))
    };
    (0..note.len()).find(is_money).map(|place| note[place])
}

/// `2026-05-01`, `1.5.2026`, `12:30` or `v1.2`, but not `1.200.000`.
fn is_date_or_version(word: &str) -> bool {
    let has_parts = |word: &str, separator: char, least: usize| {
        let is_part = |it: &str| it.len() != 3 && it.parse::<u16>().is_ok();
        word.split(separator).count() >= least && word.split(separator).all(is_part)
    };
    [('-', 2), ('/', 2), (':', 2), ('.', 3)]
        .into_iter()
        .any(|(separator, least)| has_parts(word, separator, least))
        || word
            .strip_prefix('v')
            .is_some_and(|it| has_parts(it, '.', 2))
}

/// Whether the point could separate thousands, as in `1.375`.
pub(super) fn may_be_thousands(number: &str) -> bool {
    number.split_once('.').is_some_and(|(whole, fraction)| {
        fraction.len() == 3 && whole.len() <= 3 && !whole.starts_with('0')
    })
}

/// True for `4.20` and also for a faulty price such as `$4.20`, but not for `noon`, `10:30` or `5pm`.
pub(super) fn resembles_price(word: &str) -> bool {
    let word = synod_input::word(word);
    let number = CURRENCIES
        .iter()
        .find_map(|code| word.strip_suffix(code).or(word.strip_prefix(code)));
    let number = number.unwrap_or(&word);
    let allowed = |c: char| c.is_ascii_digit() || ".,-".contains(c) || SIGNS.contains(&c);
    number.contains(|c: char| c.is_ascii_digit()) && number.chars().all(allowed)
}

pub(super) fn has_decimals(word: &str) -> bool {
    let mut triples = word.as_bytes().windows(3);
    triples.any(|it| matches!(it, [b'0'..=b'9', b'.' | b',', b'0'..=b'9']))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn has_money(note: &str) -> bool {
        find(&Vec::from_iter(note.split(' '))).is_some()
    }

    #[test]
    fn sums_of_money_are_found() {
        let notes = "4.20|4|4,20|.5|4.-|$4|4€|EUR4|4 EUR|€ 4|11ct/kWh|4 for May|4.20 May|May 4.20|May (4.20)|May @ 4|4 each|\
            4,20zł|4.20/credit|$42/MWh|price=4|4.20: May|4.20,May|1'200.50|420 SEK|4.20 credits|1.200.000";
        for note in notes.split('|') {
            assert!(has_money(note), "{note}");
        }
    }

    #[test]
    fn other_numbers_are_text() {
        let notes = "May 2026|3 days|roof #2|1.5 hours|2026-05-01|1.5.2026|12:30|Q1|v1.2|-5 degrees|May 3, roof";
        for note in notes.split('|') {
            assert!(!has_money(note), "{note}");
        }
    }
}
