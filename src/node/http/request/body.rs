//! Reads the JSON object in a request body through `synod_input`. Signatures are checked earlier, on the raw bytes.
//!
//! Only an object is accepted. A derived `Deserialize` would also accept an array, so `[]` could shut the node down.

use crate::http::request::truncate;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::fmt;

/// Characters of the client's input that an error repeats.
const SHOWN_MAX: usize = 40;

/// Decodes UTF-8 or UTF-16 and removes a byte order mark.
pub(crate) fn decode(body: &[u8]) -> Result<String, String> {
    synod_input::text(body).map_err(|why| format!("The body cannot be decoded: {why}"))
}

/// The fields of a body, under their canonical names. Errors are sentences without a final period.
pub(crate) struct Object<'a>(Vec<Field<'a>>);

impl<'a> Object<'a> {
    /// Rejects unknown and repeated fields. A blank text is an object without fields.
    pub(crate) fn parse(text: &'a str, known: &[&'static str]) -> Result<Self, String> {
        let mut fields: Vec<Field<'a>> = Vec::new();
        match text.trim_ascii_start().chars().next() {
            None => return Ok(Self(fields)),
            Some('{') => {}
            Some(_) => return Err("The request is not a JSON object".to_owned()),
        }
        let Entries(entries) = serde_json::from_str(text).map_err(|why| not_json(&why))?;
        for (typed, raw) in entries {
            let Some(name) = canonical(&typed, known) else {
                let hint = did_you_mean(&typed, known);
                return Err(format!(
                    "Unknown field {:?}{hint}",
                    truncate(&typed, SHOWN_MAX)
                ));
            };
            if fields.iter().any(|field| field.name == name) {
                return Err(format!("The field {name:?} is given more than once"));
            }
            fields.push(Field { name, raw });
        }
        Ok(Self(fields))
    }

    /// The field, even if it is `null`.
    pub(crate) fn get(&self, name: &str) -> Option<Field<'a>> {
        self.0.iter().find(|field| field.name == name).copied()
    }

    /// The field, unless it is `null`.
    pub(crate) fn non_null(&self, name: &str) -> Option<Field<'a>> {
        self.get(name).filter(|field| field.raw.get() != "null")
    }

    pub(crate) fn required(&self, name: &str) -> Result<Field<'a>, String> {
        self.non_null(name)
            .ok_or_else(|| format!("The field {name:?} is missing"))
    }
}

/// One field. Its value stays text, because floating point would lose digits of an amount.
#[derive(Clone, Copy)]
pub(crate) struct Field<'a> {
    name: &'static str,
    raw: &'a RawValue,
}

impl<'a> Field<'a> {
    /// A JSON string, exactly as sent. Notes and idempotency keys are signed and hashed, so they are not normalised.
    pub(crate) fn string(self) -> Result<String, String> {
        serde_json::from_str(self.raw.get()).map_err(|_| self.invalid("not a string"))
    }

    /// The content of a string without surrounding spaces, a number without its exponent, or the JSON text
    /// of any other value.
    pub(crate) fn text(self) -> Cow<'a, str> {
        let raw = self.raw.get();
        match raw.starts_with('"').then(|| self.string()) {
            Some(Ok(text)) => Cow::Owned(synod_input::value(&text).to_owned()),
            Some(Err(_)) | None => {
                synod_input::without_exponent(raw).map_or(Cow::Borrowed(raw), Cow::Owned)
            }
        }
    }

    pub(crate) fn integer(self) -> Result<u64, String> {
        // JSON does not tell 2.0 from 2.
        let plain = synod_input::without_exponent(&format!("{}e0", self.raw.get()));
        synod_input::integer(&plain.map_or_else(|| self.text(), Cow::Owned))
            .map_err(|why| self.invalid(why))
    }

    pub(crate) fn boolean(self) -> Result<bool, String> {
        synod_input::boolean(&self.text()).map_err(|why| self.invalid(why))
    }

    pub(crate) fn invalid(self, why: impl fmt::Display) -> String {
        let value = truncate(self.raw.get(), SHOWN_MAX);
        format!("Invalid {:?}: {value} ({why})", self.name)
    }
}

/// The known name that `typed` spells, in any letter case and with dashes or underscores.
pub(crate) fn canonical(typed: &str, known: &[&'static str]) -> Option<&'static str> {
    let mut names = known.iter().copied();
    // The exact spelling is the common case, and needs no allocation.
    names.clone().find(|name| *name == typed).or_else(|| {
        let typed = synod_input::key(typed);
        names.find(|name| synod_input::key(name) == typed)
    })
}

pub(crate) fn did_you_mean(typed: &str, known: &[&'static str]) -> String {
    let name = synod_input::suggest(typed, known.iter().copied());
    name.map_or_else(String::new, |name| format!(" (did you mean {name:?}?)"))
}

pub(crate) fn not_json(why: &serde_json::Error) -> String {
    format!("The body is not valid JSON: {why}")
}

/// An object's entries in order. A map would hide repeated fields.
struct Entries<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Entries<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Entries(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Entries<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(entry) = map.next_entry()? {
            self.0.push(entry);
        }
        Ok(self)
    }
}
