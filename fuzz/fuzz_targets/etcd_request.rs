//! The body of an etcd request, after one byte for the message type and one for the length of its chunks. It is read
//! as JSON and as gRPC. Reading takes bounded memory and does not depend on the chunks. The JSON scanner splits a stream
//! where serde_json does, and each message survives a round trip in both encodings.

#![no_main]

use libfuzzer_sys::fuzz_target;
use prost::Message;
use serde::{Serialize, de::DeserializeOwned};
use synod_etcd::fuzz::{Json, read};
use synod_etcd::pb;
use synod_fuzz::{block_on, memory::bounded, seed};

const JSON: &str = "application/json";
const GRPC: &str = "application/grpc";

struct Kind {
    example: &'static str,
    to_grpc: fn(&str) -> Vec<u8>,
    accepts: fn(&[u8], usize) -> bool,
}

/// One macro defines all messages. These have every type of field that a request can have.
const KINDS: [Kind; 7] = [
    kind::<pb::PutRequest>(
        r#"{"key":"YQ==","value":"Yg==","lease":"7","prevKv":true,"other":["}\"\\"]}"#,
    ),
    kind::<pb::RangeRequest>(
        r#"{"key":"YQ==","range_end":null,"limit":-1,"sort_order":"DESCEND","sortTarget":4}"#,
    ),
    kind::<pb::TxnRequest>(
        r#"{"compare":[{"key":"YQ==","target":"MOD","result":"LESS","mod_revision":"0"}],
            "success":[{"request_put":{"key":"YQ=="}},{"request_txn":{"failure":[{"request_range":{}}]}}],
            "failure":[{"request_delete_range":{"key":"YQ=="}}]}"#,
    ),
    kind::<pb::WatchRequest>(
        r#"{"create_request":{"key":"YQ==","filters":["NOPUT",1]},"cancel_request":{}}"#,
    ),
    kind::<pb::LeaseGrantRequest>(r#"{"TTL":60,"ID":"9223372036854775807"}"#),
    kind::<pb::AlarmRequest>(
        r#"{"action":"DEACTIVATE","memberID":"18446744073709551615","alarm":"NOSPACE"}"#,
    ),
    kind::<pb::AuthenticateRequest>(r#"{"name":"root","password":"\u00e9\n"}"#),
];

trait Request: Message + Json + Serialize + DeserializeOwned + 'static {}
impl<T: Message + Json + Serialize + DeserializeOwned + 'static> Request for T {}

const fn kind<T: Request>(example: &'static str) -> Kind {
    Kind {
        example,
        to_grpc: to_grpc::<T>,
        accepts: accepts_as::<T>,
    }
}

fn to_grpc<T: Request>(json: &str) -> Vec<u8> {
    let message: T = serde_json::from_str(json).expect("the example is valid");
    let bytes = message.encode_to_vec();
    [&[0][..], &(bytes.len() as u32).to_be_bytes(), &bytes].concat()
}

fn accepts_as<T: Request>(body: &[u8], chunk_len: usize) -> bool {
    let mut is_accepted = false;
    for protocol in [JSON, GRPC] {
        let whole = bounded(body, || block_on(read::<T>(protocol, body, usize::MAX)));
        assert!(whole == block_on(read(protocol, body, chunk_len)));
        let (messages, error) = whole;
        // Between messages, the reader also skips form feeds.
        if protocol == JSON && error.is_none() && !body.contains(&b'\x0c') {
            let stream = serde_json::Deserializer::from_slice(body).into_iter();
            assert!(
                stream
                    .collect::<Result<Vec<T>, _>>()
                    .is_ok_and(|expected| expected == messages)
            );
        }
        for message in &messages {
            let json = serde_json::to_string(message).expect("a message is JSON");
            assert!(
                serde_json::from_str(&json).is_ok_and(|it: T| it == *message),
                "{json}"
            );
            assert!(
                T::decode(&*message.encode_to_vec()).is_ok_and(|it| it == *message),
                "{json}"
            );
        }
        is_accepted |= error.is_none() && !messages.is_empty();
    }
    is_accepted
}

fn accepts(input: &[u8]) -> bool {
    let [kind, chunk_len, body @ ..] = input else {
        return false;
    };
    (KINDS[usize::from(*kind) % KINDS.len()].accepts)(body, usize::from(*chunk_len) + 1)
}

fn seeds() -> impl Iterator<Item = Vec<u8>> {
    (0..).zip(KINDS).flat_map(|(number, kind)| {
        let bodies = [
            format!("{}\n{{}}", kind.example).into_bytes(),
            (kind.to_grpc)(kind.example),
        ];
        bodies.map(|body| [vec![number, 6], body].concat())
    })
}

fuzz_target!(init: seed(seeds(), accepts), |input: &[u8]| {
    accepts(input);
});
