//! Recognises a sum of money in a note, so that a trade does not settle without the price that its author meant.

const CURRENCIES: &[&str] = &[
    "eur", "usd", "gbp", "chf", "euros", "euro", "dollars", "dollar", "pounds", "cents", "cent",
    "ct", "sek", "nok", "dkk", "pln", "czk", "huf", "jpy", "cny", "inr", "cad", "aud", "nzd",
    "brl", "mxn", "zar", "krw", "sgd", "hkd", "kr", "zł", "yen", "francs", "pence", "rupees",
    "usdc", "usdt",
];
const SIGNS: [char; 7] = ['$', '€', '£', '¥', '₹', '¢', '@'];
/// A number next to one of these is a price.
const PRICE_WORDS: [&str; 4] = ["price", "total", "each", "per"];
/// A number before one of these is not.
const UNITS: [&str; 9] = [
    "kwh", "kw", "kwp", "minutes", "hours", "days", "weeks", "months", "degrees",
];

/// A price in a note that precedes `at`. In `for 4.20 at 14.30`, either number may be the price.
pub(super) fn before_price<'a>(note: &[&'a str]) -> Option<&'a str> {
    sums(note).find(|word| resembles_price(word) || has_decimals(word))
}

/// A price in a note that follows `at`. In `at 14.30 for 4.20`, the first number may be the time of day.
pub(super) fn after_price<'a>(note: &[&'a str]) -> Option<&'a str> {
    let is_about_money = note.iter().all(|word| resembles_price(word))
        || note
            .iter()
            .any(|word| mentions_money(&synod_input::word(word)));
    sums(note)
        .next()
        .filter(|sum| is_about_money || (note.first() == Some(sum) && has_decimals(sum)))
}

/// The words of a note that may be meant as the price: `4`, `May 4.20` or `May 4 EUR`, but not `May 2026`.
/// No list has every currency, so a leading number and any fraction count unless they are known to be something else.
pub(super) fn sums<'a>(note: &[&'a str]) -> impl Iterator<Item = &'a str> {
    let word = move |place: Option<usize>| {
        let word = place.and_then(|place| note.get(place)).unwrap_or(&"");
        synod_input::word(
            word.trim_end_matches([',', '.', ';', ':', ')'])
                .trim_start_matches('('),
        )
    };
    let is_money = move |place: &usize| {
        let [before, this, after] = [place.checked_sub(1), Some(*place), Some(place + 1)].map(word);
        let is_other =
            is_date_or_version(&this) || is_hour_or_day(&this) || UNITS.contains(&after.as_str());
        let leads = (*place == 0 || ["for", "at"].contains(&before.as_str()))
            && !this.starts_with(|c: char| c.is_alphabetic() || c == '#');
        let has_currency =
            mentions_money(&this) || (is_currency(&before) && !is_date_or_version(&this));
        let may_be_price =
            leads || has_decimals(&this) || names_money(&before) || names_money(&after);
        this.contains(char::is_numeric) && (has_currency || (may_be_price && !is_other))
    };
    (0..note.len()).filter(is_money).map(|place| note[place])
}

fn is_currency(word: &str) -> bool {
    CURRENCIES.contains(&word) || word.strip_prefix(SIGNS) == Some("")
}

fn names_money(word: &str) -> bool {
    is_currency(word) || PRICE_WORDS.contains(&word)
}

/// `EUR`, `$4`, `total,` or `11ct/kWh`.
fn mentions_money(word: &str) -> bool {
    word.contains(SIGNS) || word.split(|c: char| !c.is_alphabetic()).any(names_money)
}

/// `5pm`, `5:30pm`, `14h` or `3rd`.
fn is_hour_or_day(word: &str) -> bool {
    let suffix = word.trim_start_matches(|c: char| c.is_ascii_digit() || c == ':');
    ["am", "pm", "h", "st", "nd", "rd", "th"].contains(&suffix)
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
        sums(&Vec::from_iter(note.split(' '))).next().is_some()
    }

    #[test]
    fn sums_of_money_are_found() {
        let notes = "4.20|4|4,20|.5|4.-|$4|4€|EUR4|4 EUR|€ 4|11ct/kWh|4 for May|4.20 May|May 4.20|May (4.20)|May @ 4|4 each|\
            4,20zł|4.20/credit|$42/MWh|price=4|4.20: May|4.20,May|1'200.50|420 SEK|4.20 credits|1.200.000|\
            $0.11 kWh|EUR 0.11 kWh|11ct kWh|SEK 420|May 420kr|May for 4|May at 11p";
        for note in notes.split('|') {
            assert!(has_money(note), "{note}");
        }
    }

    #[test]
    fn other_numbers_are_text() {
        let notes = "May 2026|3 days|roof #2|1.5 hours|2026-05-01|1.5.2026|12:30|Q1|v1.2|-5 degrees|May 3, roof|\
            pickup at 5pm|heat for 3 days|3rd floor|total 10 kWh|invoice 17";
        for note in notes.split('|') {
            assert!(!has_money(note), "{note}");
        }
    }

    #[test]
    fn a_trade_with_two_possible_prices_is_refused() {
        use super::super::{Misunderstood, SELL, terms};
        let price =
            |line: &str| terms(SELL, line, &Vec::from_iter(line.split(' '))).map(|it| it.price);
        let ambiguous = "for 4.20 at 14.30|for $4.20 at 5|for 4 at 5|for May at 4.20 at 14.30|for 4 EUR today at 5|\
            at 14.30 for 4.20|at 14 for 4|at 14 for 4 EUR|at 14 for € 4|at 14.30 for 4,20 in total|\
            at 14 for 4 EUR today|at 14 for $4 today|at 14 for 4 in total|at 14 for 4 EUR.|at 14 for 11ct/kWh|\
            at 14.30 for January 4.20 EUR";
        for line in ambiguous.split('|') {
            assert!(
                matches!(price(line), Err(Misunderstood::TwoPrices(_))),
                "{line}"
            );
        }
        let clear = "for '4.20' at 5|at 5 for '4.20'|for May 2026 at 5|for 10 kWh at 5|at 5 for delivery at 14.30|\
            at 5 for 3 solar panels|at 5 for 1.5 hours|at 5 for 2026-05-01|at 5 for May 2026|at 5 for 12:30";
        for line in clear.split('|') {
            assert_eq!(price(line), Ok(price("at 5").unwrap()), "{line}");
        }
    }
}
