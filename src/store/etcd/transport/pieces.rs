//! Encodes a large message piece by piece. Neither protobuf nor JSON prescribes an order of fields, so the small fields
//! go first, and the lists and values follow as the client reads them.

use super::Protocol;
use crate::admission::Pieces;
use crate::pb;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use serde::Serialize;
use std::any::Any;
use std::iter::{from_fn, once};
use std::mem::take;

/// Larger messages are split into their fields. That also spares their base64 the escaping of JSON strings.
const WHOLE_BYTES_MAX: usize = 2 << 10;
/// Larger values are split. It is a multiple of three, so that base64 pads only the last piece.
const PIECE_BYTES: usize = 12 << 10;

/// A field's number in protobuf, and its name in JSON.
type Field = (u32, &'static str);

/// A response of any method. The encoder takes it as a trait object, so that it is compiled once for all methods.
pub(crate) trait Outgoing: Any + Send {
    fn protobuf_len(&self) -> usize;
    fn append(&self, protocol: Protocol, bytes: &mut Vec<u8>);
}

impl<T: Message + Serialize + 'static> Outgoing for T {
    fn protobuf_len(&self) -> usize {
        self.encoded_len()
    }

    fn append(&self, protocol: Protocol, bytes: &mut Vec<u8>) {
        match protocol {
            Protocol::Grpc => self.encode_raw(bytes),
            Protocol::Json => {
                serde_json::to_writer(bytes, self).expect("every message has a JSON form")
            }
        }
    }
}

/// The keys and events in a response.
pub(super) fn count_items(message: &dyn Any) -> usize {
    if let Some(range) = message.downcast_ref::<pb::RangeResponse>() {
        range.kvs.len()
    } else if let Some(delete) = message.downcast_ref::<pb::DeleteRangeResponse>() {
        delete.prev_kvs.len()
    } else if let Some(watch) = message.downcast_ref::<pb::WatchResponse>() {
        2 * watch.events.len()
    } else if let Some(txn) = message.downcast_ref::<pb::TxnResponse>() {
        let of_op = |op: &pb::ResponseOp| {
            1 + op.response_range.as_ref().map_or(0, |it| count_items(it))
                + op.response_delete_range
                    .as_ref()
                    .map_or(0, |it| count_items(it))
                + op.response_txn.as_ref().map_or(0, |it| count_items(it))
        };
        txn.responses.iter().map(of_op).sum()
    } else {
        0
    }
}

fn piece(bytes: impl Into<Bytes>) -> std::iter::Once<Bytes> {
    once(bytes.into())
}

/// What precedes a field of `len` bytes in protobuf.
fn prefix((number, _): Field, len: usize) -> std::iter::Once<Bytes> {
    let mut bytes = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut bytes);
    encode_varint(len as u64, &mut bytes);
    piece(bytes)
}

/// The next items of a protobuf list. Small ones share a piece, and a large one is split.
fn next_items(field: Field, items: &mut impl Iterator<Item: Outgoing>) -> Option<Pieces> {
    let mut bytes = Vec::with_capacity(PIECE_BYTES + 2 * WHOLE_BYTES_MAX);
    while bytes.len() < PIECE_BYTES
        && let Some(mut item) = items.next()
    {
        let len = item.protobuf_len();
        encode_key(field.0, WireType::LengthDelimited, &mut bytes);
        encode_varint(len as u64, &mut bytes);
        if len > WHOLE_BYTES_MAX {
            let large = Protocol::Grpc.pieces(&mut item);
            // A copy, so that many short pieces do not each keep a whole buffer.
            return Some(Box::new(piece(bytes.clone()).chain(large)));
        }
        item.append(Protocol::Grpc, &mut bytes);
    }
    (!bytes.is_empty()).then(|| Box::new(piece(bytes)) as Pieces)
}

impl Protocol {
    /// Moves the large fields out of `message`.
    pub(super) fn pieces(self, message: &mut dyn Outgoing) -> Pieces {
        let len = message.protobuf_len();
        let fields = match len {
            ..=WHOLE_BYTES_MAX => Vec::new(),
            _ => self.take_large_fields(message),
        };
        let mut head = Vec::with_capacity(len.min(WHOLE_BYTES_MAX));
        message.append(self, &mut head);
        if self == Self::Grpc || fields.is_empty() {
            return Box::new(piece(head).chain(fields.into_iter().flatten()));
        }
        // The object stays open for the other fields.
        head.pop();
        let skipped_commas = usize::from(head == b"{");
        let fields = fields.into_iter().flat_map(|field| piece(",").chain(field));
        Box::new(
            piece(head)
                .chain(fields.skip(skipped_commas))
                .chain(piece("}")),
        )
    }

    fn take_large_fields(self, message: &mut dyn Any) -> Vec<Pieces> {
        let fields = if let Some(it) = message.downcast_mut::<pb::KeyValue>() {
            vec![
                self.bytes((1, "key"), &mut it.key),
                self.bytes((5, "value"), &mut it.value),
            ]
        } else if let Some(it) = message.downcast_mut::<pb::RangeResponse>() {
            vec![self.list((2, "kvs"), &mut it.kvs)]
        } else if let Some(it) = message.downcast_mut::<pb::PutResponse>() {
            vec![self.child((2, "prev_kv"), &mut it.prev_kv)]
        } else if let Some(it) = message.downcast_mut::<pb::DeleteRangeResponse>() {
            vec![self.list((3, "prev_kvs"), &mut it.prev_kvs)]
        } else if let Some(it) = message.downcast_mut::<pb::TxnResponse>() {
            vec![self.list((3, "responses"), &mut it.responses)]
        } else if let Some(it) = message.downcast_mut::<pb::ResponseOp>() {
            vec![
                self.child((1, "response_range"), &mut it.response_range),
                self.child((2, "response_put"), &mut it.response_put),
                self.child((3, "response_delete_range"), &mut it.response_delete_range),
                self.child((4, "response_txn"), &mut it.response_txn),
            ]
        } else if let Some(it) = message.downcast_mut::<pb::WatchResponse>() {
            vec![self.list((11, "events"), &mut it.events)]
        } else if let Some(it) = message.downcast_mut::<pb::Event>() {
            vec![
                self.child((2, "kv"), &mut it.kv),
                self.child((3, "prev_kv"), &mut it.prev_kv),
            ]
        } else {
            Vec::new()
        };
        fields.into_iter().flatten().collect()
    }

    fn child(self, field: Field, child: &mut Option<impl Outgoing>) -> Option<Pieces> {
        let mut child = child.take()?;
        let start = match self {
            Self::Grpc => prefix(field, child.protobuf_len()),
            Self::Json => piece(format!("\"{}\":", field.1)),
        };
        Some(Box::new(start.chain(self.pieces(&mut child))))
    }

    fn list(self, field: Field, items: &mut Vec<impl Outgoing>) -> Option<Pieces> {
        let mut items = (!items.is_empty()).then(|| take(items))?.into_iter();
        Some(match self {
            Self::Grpc => Box::new(from_fn(move || next_items(field, &mut items)).flatten()),
            Self::Json => {
                let items = items
                    .flat_map(move |mut it| piece(",").chain(self.pieces(&mut it)))
                    .skip(1);
                Box::new(
                    piece(format!("\"{}\":[", field.1))
                        .chain(items)
                        .chain(piece("]")),
                )
            }
        })
    }

    fn bytes(self, field: Field, value: &mut Bytes) -> Option<Pieces> {
        let value = (!value.is_empty()).then(|| take(value))?;
        let len = value.len();
        let parts = (0..len)
            .step_by(PIECE_BYTES)
            .map(move |at| value.slice(at..len.min(at + PIECE_BYTES)));
        Some(match self {
            Self::Grpc => Box::new(prefix(field, len).chain(parts)),
            Self::Json => {
                let parts = parts.map(|part| STANDARD.encode(part).into());
                Box::new(
                    piece(format!("\"{}\":\"", field.1))
                        .chain(parts)
                        .chain(piece("\"")),
                )
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn check<
        T: Message + Serialize + serde::de::DeserializeOwned + Clone + Default + PartialEq + 'static,
    >(
        json: &Value,
    ) {
        let message: T = serde_json::from_value(json.clone()).unwrap();
        let [grpc, text] = [Protocol::Grpc, Protocol::Json].map(|protocol| {
            let pieces = Vec::from_iter(protocol.pieces(&mut message.clone()));
            assert!(pieces.iter().all(|it| it.len() < 2 * PIECE_BYTES));
            pieces.concat()
        });
        assert_eq!(grpc.len(), message.encoded_len());
        assert!(T::decode(&grpc[..]).unwrap() == message);
        assert!(serde_json::from_slice::<Value>(&text).unwrap() == *json);
    }

    #[test]
    fn small_pieces_add_up_to_the_message() {
        let long = STANDARD.encode(Vec::from_iter((0..=250_u8).cycle().take(40_000)));
        let kv = json!({"key": "YQ==", "value": long, "lease": "7"});
        let kvs = json!([kv, {"key": "Yg=="}, {"key": long}]);
        let ops = json!([
            {"response_range": {"kvs": kvs, "count": "3"}},
            {"response_put": {"prev_kv": kv}},
            {"response_delete_range": {"prev_kvs": kvs}},
        ]);
        check::<pb::TxnResponse>(
            &json!({"succeeded": true, "responses": [{"response_txn": {"responses": ops}}]}),
        );
        check::<pb::WatchResponse>(
            &json!({"events": [{"kv": kv, "prev_kv": kv}, {"type": "DELETE", "kv": kv}]}),
        );
    }
}
