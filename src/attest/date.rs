//! Unix seconds as dates, for people; the one calendar of verdicts and of whoever shows them.
//!
//! Rule: a time that no date of four digits has is shown as the number that it is.

/// 9999-12-31, 23:59:59 UTC.
pub const LAST: u64 = 253_402_300_799;

/// `2025-05-14`.
pub fn day(unix: u64) -> String {
    if unix > LAST {
        return number(unix);
    }
    // Howard Hinnant, "chrono-compatible low-level date algorithms": years begin in March, eras have 400 of them
    let days = unix / 86_400 + 719_468;
    let (era, of_era) = (days / 146_097, days % 146_097);
    let year_of_era = (of_era - of_era / 1_460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let from_march = (5 * of_year + 2) / 153;
    let day = of_year - (153 * from_march + 2) / 5 + 1;
    let month = if from_march < 10 {
        from_march + 3
    } else {
        from_march - 9
    };
    let year = year_of_era + era * 400 + u64::from(month <= 2);
    format!("{year:04}-{month:02}-{day:02}")
}

/// `2025-05-14 11:20:00 UTC`.
pub fn utc(unix: u64) -> String {
    if unix > LAST {
        return number(unix);
    }
    let (date, hour, minute) = (day(unix), unix / 3_600 % 24, unix / 60 % 60);
    format!("{date} {hour:02}:{minute:02}:{:02} UTC", unix % 60)
}

/// Parses Intel's `2025-05-14T00:00:00Z`.
pub fn parse(text: &str) -> Option<u64> {
    let mut numbers = text.strip_suffix('Z')?.split(['-', 'T', ':']);
    let mut next = || numbers.next()?.parse::<u16>().ok().map(u64::from);
    let (year, month, day) = (next()?, next()?, next()?);
    let seconds = next()? * 3_600 + next()? * 60 + next()?;
    // the inverse of `day`
    let year = year.checked_sub(u64::from(month <= 2))?;
    let of_year = (153 * ((month + 9) % 12) + 2) / 5 + day;
    let days = (year * 365 + year / 4 - year / 100 + year / 400 + of_year).checked_sub(719_469)?;
    let unix = days * 86_400 + seconds;
    // Formatting the result again rejects dates that do not exist.
    (utc(unix) == text.replace('T', " ").replace('Z', " UTC")).then_some(unix)
}

fn number(unix: u64) -> String {
    format!("{unix} seconds after 1970")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intels_dates_are_parsed_and_impossible_ones_rejected() {
        assert_eq!(parse("1970-01-01T00:00:00Z"), Some(0));
        assert_eq!(parse("2000-02-29T00:00:01Z"), Some(951_782_401));
        assert_eq!(parse("2025-05-14T00:00:00Z"), Some(1_747_180_800));
        for bad in [
            "",
            "2025-05-14",
            "2025-02-29T00:00:00Z",
            "2025-13-01T00:00:00Z",
            "2025-05-14T24:00:00Z",
            "0000-01-01T00:00:00Z",
        ] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn unix_seconds_convert_to_calendar_dates() {
        for (unix, date) in [
            (0, "1970-01-01 00:00:00 UTC"),
            (951_782_399, "2000-02-28 23:59:59 UTC"),
            (951_782_400, "2000-02-29 00:00:00 UTC"),
            (951_868_800, "2000-03-01 00:00:00 UTC"),
            (1_771_500_000, "2026-02-19 11:20:00 UTC"),
            (4_107_542_399, "2100-02-28 23:59:59 UTC"),
            (4_107_542_400, "2100-03-01 00:00:00 UTC"),
            (LAST, "9999-12-31 23:59:59 UTC"),
        ] {
            assert_eq!(utc(unix), date);
            assert_eq!(day(unix), date[..10]);
        }
        let later = format!("{} seconds after 1970", LAST + 1);
        assert_eq!((utc(LAST + 1), day(LAST + 1)), (later.clone(), later));
    }
}
