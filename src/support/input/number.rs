//! Reads whole numbers and durations.

use crate::{Error, word};
use std::num::{IntErrorKind, ParseIntError};
use std::time::Duration;

/// Reads a whole number in decimal digits, such as `30` or `"30"`.
pub fn integer(text: &str) -> Result<u64, Error> {
    word(text)
        .parse()
        .map_err(|why: ParseIntError| match why.kind() {
            IntErrorKind::PosOverflow => Error::TooLarge,
            _ => Error::Integer,
        })
}

/// Rewrites a JSON number such as `2.5e-1` as `0.25`, digit by digit. `None` if the text is no such number, is negative,
/// or has an exponent that no field could hold.
pub fn without_exponent(text: &str) -> Option<String> {
    let (mantissa, exponent) = text.split_once(['e', 'E'])?;
    let exponent: i8 = exponent.parse().ok()?;
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let zeros = "0".repeat(exponent.unsigned_abs().into());
    let digits = format!("{zeros}{whole}{fraction}{zeros}");
    if whole.is_empty() || !digits.bytes().all(|it| it.is_ascii_digit()) {
        return None;
    }
    let point = (zeros.len() + whole.len()).checked_add_signed(exponent.into())?;
    let (whole, fraction) = digits.split_at(point);
    let (whole, fraction) = (
        whole.trim_start_matches('0'),
        fraction.trim_end_matches('0'),
    );
    let point = if fraction.is_empty() { "" } else { "." };
    Some(format!("{whole:0>1}{point}{fraction}"))
}

/// Reads a duration: seconds such as `2.5`, or numbers with units such as `250ms`, `10 s` or `1h30m`.
pub fn duration(text: &str) -> Result<Duration, Error> {
    let text = word(text);
    match text.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).map_err(|_| Error::Duration),
        Err(_) => humantime::parse_duration(&text).map_err(|_| Error::Duration),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_read_in_common_forms() {
        for text in ["1000", " '1000' ", "+1000", "01000"] {
            assert_eq!(integer(text), Ok(1_000), "{text}");
        }
        assert_eq!(integer("18446744073709551615"), Ok(u64::MAX));
    }

    #[test]
    fn other_integers_are_rejected_with_the_cause() {
        for text in [
            "", "-1", "1.5", "ten", "0x", "0x+1", "++1", "1 000", ".0", "1e3", "1,000", "1.000",
            "0x1e",
        ] {
            assert_eq!(integer(text), Err(Error::Integer), "{text}");
        }
        assert_eq!(integer("18446744073709551616"), Err(Error::TooLarge));
    }

    #[test]
    fn durations_are_seconds_unless_they_have_a_unit() {
        for (text, ms) in [
            ("2", 2_000),
            ("0.3", 300),
            ("1e3", 1_000_000),
            ("250ms", 250),
            ("\"10 S\"", 10_000),
            ("1.5 minutes", 90_000),
            ("1h 30m", 5_400_000),
            ("30d", 2_592_000_000),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
    }

    #[test]
    fn other_durations_are_rejected_with_the_cause() {
        for text in [
            "", "-1", "s", "nan", "+nan", "inf", "1m30", "2,5", "1e300", "1..2s", "5é",
        ] {
            assert_eq!(duration(text), Err(Error::Duration), "{text}");
        }
    }

    #[test]
    fn an_exponent_moves_the_point_exactly() {
        for (text, plain) in [
            ("2.5e-1", "0.25"),
            ("1E+3", "1000"),
            ("1e-07", "0.0000001"),
            ("1.000e0", "1"),
            ("0e5", "0"),
            ("1.8446744073709551615e19", "18446744073709551615"),
        ] {
            assert_eq!(without_exponent(text).as_deref(), Some(plain));
        }
        for text in ["25", "true", "-1e3", "e3", "1e999999999", "[1e3]", "ée1"] {
            assert_eq!(without_exponent(text), None, "{text}");
        }
    }
}
