//! The JSON conventions of etcd's gateway, and the macros that define messages and enums.
//!
//! Output omits defaults, and writes 64-bit numbers as strings, bytes as base64 and enums by name. Input may also use
//! the other forms of protobuf's JSON mapping: bare numbers, exponents, `null`, lowerCamelCase names, and base64 that is
//! URL-safe or unpadded. Unknown fields are ignored.

use base64::Engine as _;
use base64::display::Base64Display;
use base64::engine::DecodePaddingMode;
use base64::engine::general_purpose::{GeneralPurpose, PAD, STANDARD};
use bytes::Bytes;
use serde::{Serialize, Serializer};
use serde_json::Value;

/// From 2^53 on, a bare number with a fraction or an exponent may have been rounded to another integer.
const EXACT_FLOAT_END: f64 = 9_007_199_254_740_992.0;
static LENIENT_BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    PAD.with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// The names of an enum's values, by number. Empty for other fields.
pub(crate) type Names = &'static [&'static str];

/// A JSON value of the wrong type. It never quotes the value, which may be a secret.
#[derive(Debug, thiserror::Error)]
#[error("{} must be {expected}", .field.unwrap_or("the message"))]
#[allow(unreachable_pub)] // named by `Json`
pub struct Mismatch {
    field: Option<&'static str>,
    expected: &'static str,
}

impl Mismatch {
    pub(crate) fn expected(expected: &'static str) -> Self {
        let field = None;
        Self { field, expected }
    }

    /// Names the innermost field.
    pub(crate) fn within(mut self, field: &'static str) -> Self {
        self.field.get_or_insert(field);
        self
    }
}

/// The type of a field.
#[allow(unreachable_pub)] // exported for fuzzing
pub trait Json: Default + PartialEq {
    fn write<S: Serializer>(&self, names: Names, out: S) -> Result<S::Ok, S::Error>;
    fn read(value: Value, names: Names) -> Result<Self, Mismatch>;
}

/// Serializes a field.
pub(crate) struct Field<'a, T>(pub &'a T, pub Names);

impl<T: Json> Serialize for Field<'_, T> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        self.0.write(self.1, out)
    }
}

/// Whether `key` is `name`, or `name` in lowerCamelCase.
pub(crate) fn is_spelling(key: &str, name: &str) -> bool {
    let previous = std::iter::once(0).chain(name.bytes());
    let camel_case = name.bytes().zip(previous).filter_map(|pair| match pair {
        (b'_', _) => None,
        (letter, b'_') => Some(letter.to_ascii_uppercase()),
        (letter, _) => Some(letter),
    });
    key == name || key.bytes().eq(camel_case)
}

/// A whole number that may have a fraction and an exponent, such as `1.5e3`. It is never rounded.
fn decimal(text: &str) -> Option<i128> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    whole.parse::<i128>().ok()?;
    let fraction = fraction.trim_end_matches('0');
    let digits: i128 = format!("{whole}{fraction}").parse().ok()?;
    let shift = exponent
        .parse::<i32>()
        .ok()?
        .checked_sub(fraction.len().try_into().ok()?)?;
    let scale = 10_i128.checked_pow(shift.unsigned_abs())?;
    match shift {
        0.. => digits.checked_mul(scale),
        _ => (digits % scale == 0).then_some(digits / scale),
    }
}

/// Like Go's decoder, this skips line breaks, which the `base64` command and MIME encoders insert.
fn from_base64(text: &str) -> Option<Vec<u8>> {
    LENIENT_BASE64.decode(text).ok().or_else(|| {
        let standard = text.bytes().filter_map(|byte| match byte {
            b'\r' | b'\n' => None,
            b'-' => Some(b'+'),
            b'_' => Some(b'/'),
            _ => Some(byte),
        });
        LENIENT_BASE64.decode(Vec::from_iter(standard)).ok()
    })
}

fn integer<T: TryFrom<i128>>(value: &Value) -> Result<T, Mismatch> {
    let number = match value {
        Value::Number(number) => number.as_i128().or_else(|| {
            let exact = number.as_f64().filter(|it| it.abs() < EXACT_FLOAT_END)?;
            decimal(&exact.to_string())
        }),
        Value::String(text) => text.parse().ok().or_else(|| decimal(text)),
        _ => None,
    };
    let number = number.and_then(|number| number.try_into().ok());
    number.ok_or(Mismatch::expected("an integer in its type's range"))
}

impl Json for i64 {
    fn write<S: Serializer>(&self, _: Names, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(self)
    }

    fn read(value: Value, _: Names) -> Result<Self, Mismatch> {
        integer(&value)
    }
}

impl Json for u64 {
    fn write<S: Serializer>(&self, _: Names, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(self)
    }

    fn read(value: Value, _: Names) -> Result<Self, Mismatch> {
        integer(&value)
    }
}

impl Json for u32 {
    fn write<S: Serializer>(&self, _: Names, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_u32(*self)
    }

    fn read(value: Value, _: Names) -> Result<Self, Mismatch> {
        integer(&value)
    }
}

/// Every `i32` of the API is an enum.
impl Json for i32 {
    fn write<S: Serializer>(&self, names: Names, out: S) -> Result<S::Ok, S::Error> {
        match usize::try_from(*self).ok().and_then(|at| names.get(at)) {
            Some(name) => out.serialize_str(name),
            None => out.serialize_i32(*self),
        }
    }

    fn read(value: Value, names: Names) -> Result<Self, Mismatch> {
        let Value::String(text) = value else {
            return integer(&value);
        };
        let found = (0..).zip(names).find(|(_, name)| **name == text);
        let number = found
            .map(|(number, _)| number)
            .or_else(|| text.parse().ok());
        number.ok_or(Mismatch::expected("a name or number of its enum"))
    }
}

impl Json for bool {
    fn write<S: Serializer>(&self, _: Names, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_bool(*self)
    }

    fn read(value: Value, _: Names) -> Result<Self, Mismatch> {
        value.as_bool().ok_or(Mismatch::expected("true or false"))
    }
}

impl Json for String {
    fn write<S: Serializer>(&self, _: Names, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(self)
    }

    fn read(value: Value, _: Names) -> Result<Self, Mismatch> {
        match value {
            Value::String(text) => Ok(text),
            _ => Err(Mismatch::expected("a string")),
        }
    }
}

impl Json for Bytes {
    fn write<S: Serializer>(&self, _: Names, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(&Base64Display::new(self, &STANDARD))
    }

    fn read(value: Value, _: Names) -> Result<Self, Mismatch> {
        let bytes = value.as_str().and_then(from_base64);
        bytes.map(Self::from).ok_or(Mismatch::expected("base64"))
    }
}

impl<T: Json> Json for Option<T> {
    fn write<S: Serializer>(&self, names: Names, out: S) -> Result<S::Ok, S::Error> {
        match self {
            Some(value) => value.write(names, out),
            None => out.serialize_none(),
        }
    }

    fn read(value: Value, names: Names) -> Result<Self, Mismatch> {
        T::read(value, names).map(Some)
    }
}

impl<T: Json> Json for Vec<T> {
    fn write<S: Serializer>(&self, names: Names, out: S) -> Result<S::Ok, S::Error> {
        out.collect_seq(self.iter().map(|item| Field(item, names)))
    }

    fn read(value: Value, names: Names) -> Result<Self, Mismatch> {
        match value {
            Value::Array(items) => items.into_iter().map(|item| T::read(item, names)).collect(),
            _ => Err(Mismatch::expected("an array")),
        }
    }
}

/// The first argument.
macro_rules! first {
    ($first:expr $(, $rest:expr)?) => {
        $first
    };
}

/// Defines messages. A field is `number name [as "JSON name"]: type [prost's attributes] [of Enum]`.
macro_rules! messages {
    ($($(#[$($meta:tt)*])* $name:ident {
        $($tag:tt $field:ident $(as $json:literal)?: $type:ty [$($prost:tt)*] $(of $enum:ident)?),* $(,)?
    })*) => {$(
        #[derive(Clone, PartialEq, Eq, prost::Message)]
        $(#[$($meta)*])*
        #[allow(unreachable_pub)] // some modules of messages are private
        pub struct $name {
            $(#[prost($($prost)*, tag = $tag)] pub $field: $type,)*
        }

        #[allow(unused_mut, unused_variables)] // some messages have no fields
        const _: () = {
            use serde::ser::SerializeMap as _;
            use serde_json::Value;
            use $crate::pb::json::{Json, Mismatch, Names};

            impl Json for $name {
                fn write<S: serde::Serializer>(&self, _: Names, out: S) -> Result<S::Ok, S::Error> {
                    let mut map = out.serialize_map(None)?;
                    $(if self.$field != <$type>::default() {
                        let names = $crate::pb::json::first!($($enum::NAMES,)? &[]);
                        let name = $crate::pb::json::first!($($json,)? stringify!($field));
                        map.serialize_entry(name, &$crate::pb::json::Field(&self.$field, names))?;
                    })*
                    map.end()
                }

                fn read(value: Value, _: Names) -> Result<Self, Mismatch> {
                    let mut message = Self::default();
                    let fields = match value {
                        Value::Object(fields) => fields,
                        Value::Null => return Ok(message),
                        _ => return Err(Mismatch::expected("an object")),
                    };
                    for (key, value) in fields.into_iter().filter(|field| !field.1.is_null()) {$(
                        let name = $crate::pb::json::first!($($json,)? stringify!($field));
                        if $crate::pb::json::is_spelling(&key, name) {
                            let names = $crate::pb::json::first!($($enum::NAMES,)? &[]);
                            message.$field = Json::read(value, names).map_err(|why| why.within(name))?;
                            continue;
                        }
                    )*}
                    Ok(message)
                }
            }

            impl serde::Serialize for $name {
                fn serialize<S: serde::Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
                    self.write(&[], out)
                }
            }

            impl<'de> serde::Deserialize<'de> for $name {
                fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
                    let value = <Value as serde::Deserialize>::deserialize(input)?;
                    Self::read(value, &[]).map_err(serde::de::Error::custom)
                }
            }
        };
    )*};
}

/// Defines enums whose values count from 0. A value is `Variant "JSON name"`.
macro_rules! enums {
    ($($name:ident { $($variant:ident $json:literal),* $(,)? })*) => {$(
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum $name {
            $($variant,)*
        }

        impl $name {
            const NAMES: $crate::pb::json::Names = &[$($json),*];

            /// The value with this number, if there is one.
            pub fn from_number(number: i32) -> Option<Self> {
                [$(Self::$variant),*].get(usize::try_from(number).ok()?).copied()
            }
        }
    )*};
}

pub(crate) use {enums, first, messages};
