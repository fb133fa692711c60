//! Finds times whose unit was probably left out. A bare number means seconds, also where it gets a warning.

use crate::{duration, word};
use std::ops::Range;

/// The options, the bare numbers that are unlikely to be their seconds, and the unit that is more likely.
const SUSPECTS: [(&[&str], Range<f64>, &str); 3] = [
    // etcd counts its timers in milliseconds.
    (
        &[
            "heartbeat-interval",
            "heartbeat-timeout",
            "election-timeout",
            "message-retry-delay",
        ],
        50.0..f64::INFINITY,
        "ms",
    ),
    (&["delay", "lifetime", "backup-interval"], 1.0..600.0, "h"),
    (&["anchor-interval"], 1.0..25.0, "h"),
];

/// A warning if `text` has no unit, and is an unlikely number of seconds for this option.
pub fn missing_unit(option: &str, text: &str) -> Option<String> {
    let (_, unlikely, unit) = SUSPECTS.iter().find(|it| it.0.contains(&option))?;
    let seconds = duration(text).ok()?.as_secs_f64();
    let has_unit = word(text).ends_with(char::is_alphabetic);
    (!has_unit && unlikely.contains(&seconds)).then(|| {
        format!(
            "{seconds} has no unit, so it means seconds. Write \"{seconds}{unit}\" if you meant that, or \"{seconds}s\""
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unlikely_bare_number_gets_a_warning() {
        for (option, text, meant) in [
            ("delay", "24", "24h"),
            ("election-timeout", " '1000' ", "1000ms"),
            ("heartbeat-interval", "100", "100ms"),
        ] {
            assert!(missing_unit(option, text).unwrap().contains(meant));
        }
        for (option, text) in [
            ("delay", "24s"),
            ("delay", "0"),
            ("delay", "86400"),
            ("election-timeout", "0.5"),
            ("election-timeout", "100 s"),
            ("election-timeout", "soon"),
            ("offer-ttl", "600"),
        ] {
            assert_eq!(missing_unit(option, text), None, "{option} {text}");
        }
    }
}
