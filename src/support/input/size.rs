//! Reads sizes of memory and files.

use crate::{Error, integer, word};

/// The unit in which an option counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SizeUnit {
    /// 2^10 bytes.
    KiB = 10,
    /// 2^20 bytes.
    MiB = 20,
    /// 2^30 bytes.
    GiB = 30,
}

impl SizeUnit {
    /// The unit's symbol.
    pub fn name(self) -> &'static str {
        match self {
            Self::KiB => "KiB",
            Self::MiB => "MiB",
            Self::GiB => "GiB",
        }
    }
}

/// Reads a size as a whole number of `unit`, which is also the unit of a bare number: `512`, `2GiB` or `1.5 GB`.
/// `G`, `GB`, `Gi` and `GiB` all mean 2^30 bytes. It never rounds.
pub fn size(text: &str, unit: SizeUnit) -> Result<u64, Error> {
    match integer(text) {
        Err(Error::Integer) => {}
        bare => return bare,
    }
    let (text, invalid) = (word(text).replace('_', ""), Error::Size(unit.name()));
    let (number, suffix) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let shift = match suffix {
        "b" | "bytes" => 0,
        "k" | "kb" | "ki" | "kib" => 10,
        "m" | "mb" | "mi" | "mib" => 20,
        "g" | "gb" | "gi" | "gib" => 30,
        "t" | "tb" | "ti" | "tib" => 40,
        _ => return Err(invalid),
    };
    let number = number.trim_end();
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = format!("{whole}{fraction}").parse::<u64>().ok();
    let digits = digits
        .filter(|_| fraction.len() < 20 && !fraction.starts_with('+'))
        // The point in `1.500G` could mark thousands.
        .filter(|digits| fraction.len() != 3 || *digits < 1_000)
        .ok_or(invalid)?;
    let scaled = u128::from(digits) << shift;
    let step = 10_u128.pow(fraction.len() as u32) << unit as u32;
    match scaled % step {
        0 => u64::try_from(scaled / step).map_err(|_| Error::TooLarge),
        _ => Err(Error::SizeStep(unit.name())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_number_has_the_options_unit() {
        for text in [
            "1536",
            "1_536M",
            "'1.5 GiB'",
            "1.5gb",
            "1572864Ki",
            "1610612736B",
        ] {
            assert_eq!(size(text, SizeUnit::MiB), Ok(1_536), "{text}");
        }
        assert_eq!(size("8MiB", SizeUnit::KiB), Ok(8_192));
        assert_eq!(size("0.125TB", SizeUnit::GiB), Ok(128));
    }

    #[test]
    fn other_sizes_are_rejected_with_the_cause() {
        for (texts, error) in [
            ("|GiB|-1G|1.5|1..5G|2 Gbit|1G1M|5é", Error::Size("MiB")),
            ("1kB|0.1GiB", Error::SizeStep("MiB")),
            ("1,5GiB|1.000MiB|1.500G", Error::Size("MiB")),
            ("18446744073709551615TiB", Error::TooLarge),
        ] {
            for text in texts.split('|') {
                assert_eq!(size(text, SizeUnit::MiB), Err(error.clone()), "{text}");
            }
        }
    }
}
