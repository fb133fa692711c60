//! Reads files and values as people save and type them. Every option, configuration file and request body goes through
//! this crate, so they all accept the same forms. Ambiguous input is an error that names the cause. The crate is pure:
//! callers read the files, and pass in the bytes.
//!
//! Do not use it on bytes that are signed or hashed. Use [`secret`], and nothing else, on passwords and tokens.

mod checksum;
mod encoding;
mod number;
mod size;
mod units;
mod words;

pub use checksum::{WrongChecksum, checksum, wrong_checksums};
pub use encoding::{secret, text};
pub use number::{duration, integer, without_exponent};
pub use size::{SizeUnit, size};
pub use units::missing_unit;
pub use words::{boolean, key, list, path, suggest, value, word};

/// Why the input cannot be read. The message never repeats the input, so the caller decides whether to show it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The bytes are in another encoding, or are not text.
    #[error("line {line} is not UTF-8 text; save the file as UTF-8")]
    Encoding {
        /// The first line that cannot be decoded, counted from 1.
        line: usize,
    },
    /// Not one of the words for true or false.
    #[error("not a boolean; write true or false")]
    Boolean,
    /// Not a whole number, or negative.
    #[error("not a whole number; write digits, such as 30")]
    Integer,
    /// The number is above the limit of its type.
    #[error("the number is too large")]
    TooLarge,
    /// Not a duration, or negative.
    #[error(
        "not a duration; write seconds, or a number with a unit, such as 250ms, 10s, 5m, 2h or 30d"
    )]
    Duration,
    /// The path starts with `~`, and there is no home directory.
    #[error("~ cannot be expanded because HOME is not set; write the full path")]
    NoHome,
    /// The path starts with `~name`.
    #[error("~name is not expanded; write the full path, or ./~name for a file with that name")]
    OtherHome,
    /// Not a size, or negative. A bare number would have this unit.
    #[error(
        "not a size; write a whole number of {0}, or a number with a unit, such as 64MiB or 2GiB"
    )]
    Size(&'static str),
    /// The size is not a multiple of this unit.
    #[error("not a whole number of {0}; round the size to whole {0}")]
    SizeStep(&'static str),
}
