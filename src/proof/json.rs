//! Bytes in JSON: `0x` and lowercase hex. Each value has one spelling, so that any edit changes what is verified.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use synod_wire::{Address, ClusterId, Hash, SessionPublic};

/// A value that JSON holds as hex.
pub trait Bytes: Sized {
    /// Its bytes.
    fn bytes(&self) -> &[u8];
    /// `None` if the length is wrong.
    fn from_bytes(bytes: Vec<u8>) -> Option<Self>;
}

impl Bytes for Vec<u8> {
    fn bytes(&self) -> &[u8] {
        self
    }

    fn from_bytes(bytes: Vec<u8>) -> Option<Self> {
        Some(bytes)
    }
}

impl<const N: usize> Bytes for [u8; N] {
    fn bytes(&self) -> &[u8] {
        self
    }

    fn from_bytes(bytes: Vec<u8>) -> Option<Self> {
        bytes.try_into().ok()
    }
}

macro_rules! newtypes {
    ($($name:ident),*) => {$(
        impl Bytes for $name {
            fn bytes(&self) -> &[u8] {
                self.0.bytes()
            }

            fn from_bytes(bytes: Vec<u8>) -> Option<Self> {
                Bytes::from_bytes(bytes).map(Self)
            }
        }
    )*};
}

newtypes!(Address, ClusterId, Hash, SessionPublic);

struct Text<'a>(&'a [u8]);

impl Serialize for Text<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut text = vec![b'0'; 2 + 2 * self.0.len()];
        text[1] = b'x';
        hex::encode_to_slice(self.0, &mut text[2..]).expect("two digits for each byte");
        serializer.serialize_str(str::from_utf8(&text).expect("hex is ASCII"))
    }
}

struct Parsed<T>(T);

impl<'de, T: Bytes> Deserialize<'de> for Parsed<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let digits = text.strip_prefix("0x");
        let digits = digits.filter(|digits| !digits.bytes().any(|b| b.is_ascii_uppercase()));
        let bytes = digits.and_then(|digits| hex::decode(digits).ok());
        let bytes = bytes.ok_or_else(|| D::Error::custom("expected 0x and lowercase hex"))?;
        let len = bytes.len();
        let wrong = || D::Error::custom(format!("{len} bytes is the wrong length"));
        T::from_bytes(bytes).map(Self).ok_or_else(wrong)
    }
}

/// For `#[serde(with)]` on one value.
pub mod one {
    use super::{Bytes, Deserialize, Deserializer, Parsed, Serialize, Serializer, Text};

    /// Writes the value.
    pub fn serialize<T: Bytes, S: Serializer>(value: &T, out: S) -> Result<S::Ok, S::Error> {
        Text(value.bytes()).serialize(out)
    }

    /// Reads the value.
    pub fn deserialize<'de, T: Bytes, D: Deserializer<'de>>(input: D) -> Result<T, D::Error> {
        Ok(Parsed::deserialize(input)?.0)
    }
}

/// For `#[serde(with)]` on an `Option`.
pub mod optional {
    use super::{Bytes, Deserialize, Deserializer, Parsed, Serialize, Serializer, Text};

    /// Writes the value or `null`.
    pub fn serialize<T: Bytes, S: Serializer>(it: &Option<T>, out: S) -> Result<S::Ok, S::Error> {
        it.as_ref().map(|value| Text(value.bytes())).serialize(out)
    }

    /// Reads the value or `null`.
    pub fn deserialize<'de, T: Bytes, D: Deserializer<'de>>(
        input: D,
    ) -> Result<Option<T>, D::Error> {
        Ok(Option::<Parsed<T>>::deserialize(input)?.map(|parsed| parsed.0))
    }
}

/// For `#[serde(with)]` on a `Vec` of values.
pub mod list {
    use super::{Bytes, Deserialize, Deserializer, Parsed, Serializer, Text};

    /// Writes the values.
    pub fn serialize<T: Bytes, S: Serializer>(values: &[T], out: S) -> Result<S::Ok, S::Error> {
        out.collect_seq(values.iter().map(|value| Text(value.bytes())))
    }

    /// Reads the values.
    pub fn deserialize<'de, T: Bytes, D: Deserializer<'de>>(input: D) -> Result<Vec<T>, D::Error> {
        let parsed = Vec::<Parsed<T>>::deserialize(input)?;
        Ok(parsed.into_iter().map(|parsed| parsed.0).collect())
    }
}

/// For `#[serde(with)]` on a `u64` that can exceed 2^53, where JavaScript rounds. It writes a string, and reads both forms.
pub(crate) mod decimal {
    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serializer};

    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a whole number, or one in a string")]
    enum Written {
        Number(u64),
        Text(String),
    }

    pub(crate) fn serialize<T: std::fmt::Display, S: Serializer>(
        it: &T,
        out: S,
    ) -> Result<S::Ok, S::Error> {
        out.collect_str(it)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<u64, D::Error> {
        match Written::deserialize(input)? {
            Written::Number(number) => Ok(number),
            Written::Text(text) => text.parse().map_err(D::Error::custom),
        }
    }
}
