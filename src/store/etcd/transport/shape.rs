//! Bounds the depth and the number of a request's parts before it is decoded. Two bytes can encode an operation that
//! takes hundreds of bytes in memory.

use crate::error::{Error, Result};
use synod_kv::Error::{TooDeep, TooManyOps};
use synod_kv::TXN_DEPTH_MAX;

/// Conditions and operations of a transaction, including the nested ones. The store accepts no more.
const PARTS_MAX: usize = 4_096;
/// Each level of a transaction is an object, an array and an operation.
const JSON_DEPTH_MAX: usize = 3 * TXN_DEPTH_MAX + 2;
/// A part is at most two objects.
const JSON_OBJECTS_MAX: usize = 2 * PARTS_MAX + 1;
/// Fields and array elements.
const JSON_ITEMS_MAX: usize = 16 * PARTS_MAX;

/// Finds the end of a JSON object that arrives in pieces.
#[derive(Default)]
pub(super) struct JsonScanner {
    scanned: usize,
    depth: usize,
    objects: usize,
    items: usize,
    in_string: bool,
    is_escaped: bool,
}

impl JsonScanner {
    /// The length of the object at the start of `text`, once it is complete. Until then, `text` may only grow.
    pub(super) fn scan(&mut self, text: &[u8]) -> Result<Option<usize>> {
        if text.first().is_some_and(|first| *first != b'{') {
            return Err(Error::invalid("the request must be a JSON object"));
        }
        for byte in &text[self.scanned..] {
            self.scanned += 1;
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'"' => self.in_string = !self.in_string,
                _ if self.in_string => self.is_escaped = *byte == b'\\',
                b'{' => (self.depth, self.objects) = (self.depth + 1, self.objects + 1),
                b'[' => (self.depth, self.items) = (self.depth + 1, self.items + 1),
                b'}' | b']' => self.depth -= 1,
                b',' => self.items += 1,
                _ => {}
            }
            if self.depth == 0 {
                return Ok(Some(std::mem::take(self).scanned));
            }
            if self.depth > JSON_DEPTH_MAX {
                return Err(TooDeep.into());
            }
            if self.objects > JSON_OBJECTS_MAX || self.items > JSON_ITEMS_MAX {
                return Err(TooManyOps.into());
            }
        }
        Ok(None)
    }
}

/// Checks a `TxnRequest` in protobuf.
pub(super) fn check_txn(txn: &[u8]) -> Result<()> {
    count_parts(txn, 1, &mut 0)
}

fn count_parts(mut txn: &[u8], depth: usize, parts: &mut usize) -> Result<()> {
    const COMPARE: usize = 1;
    const SUCCESS: usize = 2;
    const FAILURE: usize = 3;
    const NESTED_TXN: usize = 4;
    if depth > TXN_DEPTH_MAX {
        return Err(TooDeep.into());
    }
    while !txn.is_empty() {
        let (number, mut part) = field(&mut txn)?;
        *parts += usize::from(matches!(number, COMPARE | SUCCESS | FAILURE));
        if *parts > PARTS_MAX {
            return Err(TooManyOps.into());
        }
        while matches!(number, SUCCESS | FAILURE) && !part.is_empty() {
            if let (NESTED_TXN, nested) = field(&mut part)? {
                count_parts(nested, depth + 1, parts)?;
            }
        }
    }
    Ok(())
}

/// Removes the first field from a protobuf message, and returns its number and its content. A varint has no content.
fn field<'a>(message: &mut &'a [u8]) -> Result<(usize, &'a [u8])> {
    let malformed = || Error::invalid("the request is not valid protobuf");
    let mut varint = || prost::decode_length_delimiter(&mut *message).map_err(|_| malformed());
    let key = varint()?;
    let len = match key & 7 {
        0 => varint().map(|_| 0)?,
        1 => 8,
        2 => varint()?,
        5 => 4,
        _ => return Err(malformed()),
    };
    let content = message.split_off(..len).ok_or_else(malformed)?;
    Ok((key >> 3, content))
}
