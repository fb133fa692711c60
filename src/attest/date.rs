//! Converts between Unix seconds and dates. A time after the year 9999 is shown as a number.

use std::time::{Duration, UNIX_EPOCH};

/// 9999-12-31, 23:59:59 UTC.
pub const LAST: u64 = 253_402_300_799;

/// `2025-05-14`.
pub fn day(unix: u64) -> String {
    rfc3339(unix).map_or_else(|| number(unix), |text| text[..10].to_owned())
}

/// `2025-05-14 11:20:00 UTC`.
pub fn utc(unix: u64) -> String {
    rfc3339(unix).map_or_else(
        || number(unix),
        |text| text.replace('T', " ").replace('Z', " UTC"),
    )
}

/// Parses Intel's `2025-05-14T00:00:00Z`.
pub fn parse(text: &str) -> Option<u64> {
    let time = humantime::parse_rfc3339(text).ok()?;
    Some(time.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

fn rfc3339(unix: u64) -> Option<String> {
    let format = || humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(unix));
    (unix <= LAST).then(|| format().to_string())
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
