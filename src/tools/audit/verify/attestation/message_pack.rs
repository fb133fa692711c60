//! Reads the fields of a MessagePack value, with errors that name the field.

use super::{Malformed, Reader, malformed};
use rmpv::ValueRef as Value;

/// An attestation has six levels, and the decoder counts each twice.
const DEPTH_MAX: usize = 32;

pub(super) fn parse<'a>(from: &mut Reader<'a>) -> Result<Value<'a>, Malformed> {
    let value = rmpv::decode::read_value_ref_with_max_depth(&mut from.0, DEPTH_MAX);
    value.map_err(|why| malformed("attestation", format!("is not MessagePack: {why}")))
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
        let mut found = entries.iter().filter(|(name, _)| text(name) == Some(key));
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
        number(self.value).ok_or_else(|| malformed(&self.path, "is not a 32-bit unsigned integer"))
    }

    pub(super) fn text(&self) -> Result<&'a str, Malformed> {
        text(self.value).ok_or_else(|| malformed(&self.path, "is not a string"))
    }

    /// dstack writes some byte strings as binary and others as arrays of numbers.
    pub(super) fn bytes(&self) -> Result<Vec<u8>, Malformed> {
        let bytes = match self.value {
            Value::Binary(bytes) => Some(bytes.to_vec()),
            Value::Array(items) => items.iter().map(number).collect(),
            _ => None,
        };
        bytes.ok_or_else(|| malformed(&self.path, "is not bytes"))
    }
}

fn number<T: TryFrom<u64>>(value: &Value<'_>) -> Option<T> {
    T::try_from(value.as_u64()?).ok()
}

fn text<'a>(value: &'a Value<'_>) -> Option<&'a str> {
    match value {
        Value::String(text) => text.as_str(),
        _ => None,
    }
}
