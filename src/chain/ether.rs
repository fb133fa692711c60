//! Ether as people write it: a number with up to 18 decimals, no exponent, no sign.

const WEI: u128 = 1_000_000_000_000_000_000;
const DECIMALS: usize = 18;

/// Wei of `0.01` and the like; none = not such a number.
pub fn ether(text: &str) -> Option<u128> {
    let (whole, part) = text.split_once('.').unwrap_or((text, "0"));
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|c| c.is_ascii_digit());
    if !digits(whole) || !digits(part) || part.len() > DECIMALS {
        return None;
    }
    let part: u128 = format!("{part:0<DECIMALS$}").parse().ok()?;
    whole
        .parse::<u128>()
        .ok()?
        .checked_mul(WEI)?
        .checked_add(part)
}

/// The shortest text that [`ether`] reads back.
pub fn in_ether(wei: u128) -> String {
    let (whole, part) = (wei / WEI, wei % WEI);
    let part = format!("{part:0>DECIMALS$}");
    match part.trim_end_matches('0') {
        "" => whole.to_string(),
        part => format!("{whole}.{part}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ether_amounts_parse_exactly_and_invalid_ones_are_rejected() {
        for (text, wei) in [
            ("0", 0),
            ("1", WEI),
            ("0.01", WEI / 100),
            ("12.000000000000000001", 12 * WEI + 1),
        ] {
            assert_eq!(ether(text), Some(wei), "{text}");
            assert_eq!(in_ether(wei), text);
        }
        for text in [
            "",
            ".",
            "1.",
            ".5",
            "-1",
            "+1",
            "1e3",
            "1,5",
            "0x1",
            "1.0000000000000000001",
            "9".repeat(40).as_str(),
        ] {
            assert_eq!(ether(text), None, "{text}");
        }
    }
}
