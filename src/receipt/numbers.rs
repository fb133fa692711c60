//! Version 2 writes the numbers of an operation as strings, because JavaScript and jq round those above 2^53.

use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Number, Value};
use std::fmt;

/// The fields of operations that hold a user's text, which may look like a number.
const TEXT_FIELDS: [&str; 3] = ["name", "note", "price"];

pub(crate) fn quote(value: &mut Value) {
    match value {
        Value::Number(number) => *value = number.to_string().into(),
        Value::Array(items) => items.iter_mut().for_each(quote),
        Value::Object(fields) => fields.values_mut().for_each(quote),
        Value::Null | Value::Bool(_) | Value::String(_) => {}
    }
}

pub(crate) fn unquote(value: &mut Value) {
    match value {
        Value::String(text) => {
            if let Ok(number) = text.parse::<Number>() {
                *value = number.into();
            }
        }
        Value::Array(items) => items.iter_mut().for_each(unquote),
        Value::Object(fields) => {
            for (name, field) in fields {
                if !TEXT_FIELDS.contains(&name.as_str()) {
                    unquote(field);
                }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// A value without a repeated key. [`Value`] would keep the last one, and another parser the first.
pub(crate) struct Unambiguous(pub Value);

impl<'de> Deserialize<'de> for Unambiguous {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_any(WithoutRepeats).map(Self)
    }
}

struct WithoutRepeats;

impl<'de> Visitor<'de> for WithoutRepeats {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a whole number or another JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut input: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(Unambiguous(item)) = input.next_element()? {
            items.push(item);
        }
        Ok(items.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut input: A) -> Result<Value, A::Error> {
        let mut fields = Map::new();
        while let Some((name, Unambiguous(field))) = input.next_entry()? {
            if fields.insert(name, field).is_some() {
                return Err(A::Error::custom("a field is repeated"));
            }
        }
        Ok(fields.into())
    }
}
