//! A MessagePack reader whose errors name the field. Memory use is proportional to the input, and nesting is limited.

use super::{Malformed, Reader, malformed};

/// An attestation has six levels.
const DEPTH_MAX: usize = 16;

pub(super) enum Value<'a> {
    Nil,
    Number(usize),
    Text(&'a str),
    Bytes(&'a [u8]),
    Array(Vec<Value<'a>>),
    Map(Vec<(&'a str, Value<'a>)>),
    /// A type that no field of interest has: boolean, float, signed or 64-bit integer.
    Other,
}

pub(super) fn parse<'a>(from: &mut Reader<'a>) -> Result<Value<'a>, Malformed> {
    value(from, "attestation", 0)
}

fn value<'a>(from: &mut Reader<'a>, field: &str, depth: usize) -> Result<Value<'a>, Malformed> {
    if depth > DEPTH_MAX {
        return Err(malformed(
            field,
            format!("is nested deeper than {DEPTH_MAX} levels"),
        ));
    }
    let [marker] = from.array(field)?;
    // within each family of markers the width doubles, and the number is big endian
    let mut number = |first_marker: u8, first_width: usize| {
        let bytes = from
            .take(field, first_width << (marker - first_marker))?
            .iter();
        Ok::<_, Malformed>(bytes.fold(0, |sum, byte| sum << 8 | usize::from(*byte)))
    };
    let n = match marker {
        0x00..=0x7f => usize::from(marker),
        0x80..=0x9f => usize::from(marker & 0x0f),
        0xa0..=0xbf => usize::from(marker & 0x1f),
        0xc4..=0xc6 => number(0xc4, 1)?,
        0xcc..=0xce => number(0xcc, 1)?,
        0xd9..=0xdb => number(0xd9, 1)?,
        0xdc..=0xdd => number(0xdc, 2)?,
        0xde..=0xdf => number(0xde, 2)?,
        0xd0 => 1,
        0xd1 => 2,
        0xca | 0xd2 => 4,
        0xcb | 0xcf | 0xd3 => 8,
        0xc0 | 0xc2 | 0xc3 | 0xe0..=0xff => 0,
        0xc1 | 0xc7..=0xc9 | 0xd4..=0xd8 => {
            return Err(malformed(
                field,
                format!("has the unsupported MessagePack type {marker:#04x}"),
            ));
        }
    };
    match marker {
        0xc0 => Ok(Value::Nil),
        0x00..=0x7f | 0xcc..=0xce => Ok(Value::Number(n)),
        0xa0..=0xbf | 0xd9..=0xdb => from.text(field, n).map(Value::Text),
        0xc4..=0xc6 => from.take(field, n).map(Value::Bytes),
        0x90..=0x9f | 0xdc..=0xdd => {
            let items = (0..n).map(|_| value(from, field, depth + 1));
            items.collect::<Result<_, _>>().map(Value::Array)
        }
        0x80..=0x8f | 0xde..=0xdf => {
            let entries = (0..n).map(|_| match value(from, field, depth + 1)? {
                Value::Text(key) => Ok((key, value(from, key, depth + 1)?)),
                _ => Err(malformed(field, "has a key that is not a string")),
            });
            entries.collect::<Result<_, _>>().map(Value::Map)
        }
        _ => from.take(field, n).map(|_| Value::Other),
    }
}

/// A value with its path from the root, such as `platform.data.quote`.
pub(super) struct Field<'a> {
    path: String,
    value: &'a Value<'a>,
}

impl<'a> Field<'a> {
    pub(super) fn root(value: &'a Value<'a>) -> Self {
        let path = String::new();
        Self { path, value }
    }

    fn path_of(&self, key: &str) -> String {
        match self.path.as_str() {
            "" => key.to_owned(),
            path => format!("{path}.{key}"),
        }
    }

    pub(super) fn get(&self, key: &str) -> Result<Self, Malformed> {
        let missing = || malformed(&self.path_of(key), "is missing");
        self.optional(key)?.ok_or_else(missing)
    }

    /// None if the key is absent or nil.
    pub(super) fn optional(&self, key: &str) -> Result<Option<Self>, Malformed> {
        let Value::Map(entries) = self.value else {
            return Err(malformed(&self.path, "is not a map"));
        };
        let path = self.path_of(key);
        let mut found = entries.iter().filter(|(name, _)| *name == key);
        match (found.next(), found.next()) {
            (_, Some(_)) => Err(malformed(&path, "appears twice")),
            (None | Some((_, Value::Nil)), None) => Ok(None),
            (Some((_, value)), None) => Ok(Some(Self { path, value })),
        }
    }

    pub(super) fn items(&self) -> Result<impl ExactSizeIterator<Item = Self>, Malformed> {
        let Value::Array(items) = self.value else {
            return Err(malformed(&self.path, "is not an array"));
        };
        Ok(items.iter().enumerate().map(|(index, value)| Self {
            path: self.path_of(&index.to_string()),
            value,
        }))
    }

    pub(super) fn number(&self) -> Result<u32, Malformed> {
        self.value
            .number()
            .ok_or_else(|| malformed(&self.path, "is not a 32-bit unsigned integer"))
    }

    pub(super) fn text(&self) -> Result<&'a str, Malformed> {
        match self.value {
            Value::Text(text) => Ok(text),
            _ => Err(malformed(&self.path, "is not a string")),
        }
    }

    /// dstack writes some byte strings as binary and others as arrays of numbers.
    pub(super) fn bytes(&self) -> Result<Vec<u8>, Malformed> {
        let bytes = match self.value {
            Value::Bytes(bytes) => Some(bytes.to_vec()),
            Value::Array(items) => items.iter().map(Value::number).collect(),
            _ => None,
        };
        bytes.ok_or_else(|| malformed(&self.path, "is not bytes"))
    }
}

impl Value<'_> {
    fn number<T: TryFrom<usize>>(&self) -> Option<T> {
        match self {
            Self::Number(number) => T::try_from(*number).ok(),
            _ => None,
        }
    }
}
