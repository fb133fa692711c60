//! OpenAPI components that routes share: schemas, parameters, errors, and request bodies with their parsers' limits.

use super::*;
use crate::http::request::idempotency::KEY_LEN_MAX;
use crate::http::request::paging::LIMIT_MAX;
use crate::http::request::trade::BATCH_LEN_MAX;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use synod_counter::COUNT_MAX;
use synod_wire::terms::LINE_LEN_MAX;

pub(super) const ABOUT: &str = "Errors are RFC 9457 problem documents, and /errors lists their codes. Append-only \
    lists are paginated with `from`, `limit` and `next`; a position is the same on every member and across \
    restarts. Later releases may add fields but do not remove any. The schemas give the canonical form of a \
    request. The node also accepts a byte order mark, names and keywords in any letter case, dashes for \
    underscores in names, spaces around numbers and keywords, numbers as strings, and booleans as 1/0, yes/no or \
    on/off. Unknown fields and parameters are errors.";
/// Amounts as text: above 0, with at most three decimals before any trailing zeros.
const CREDITS: &str =
    r"^([1-9][0-9]{0,11}(\.[0-9]{1,3}0{0,6})?|0\.([1-9][0-9]{0,2}|0[1-9][0-9]?|00[1-9])0{0,6})$";
/// Prices as text: above 0, with at most nine decimals before any trailing zeros.
const PRICE: &str = concat!(
    r"^([1-9][0-9]{0,11}(\.([0-9]{1,2}|[0-9]{2}[1-9]|[0-9]{4,9}0{0,6}))?|",
    r"0\.([1-9][0-9]{0,8}|0[1-9][0-9]{0,7}|00[1-9][0-9]{0,6}|",
    r"0{3}[1-9][0-9]{0,5}|0{4}[1-9][0-9]{0,4}|0{5}[1-9][0-9]{0,3}|0{6}[1-9][0-9]{0,2}|0{7}[1-9][0-9]?|0{8}[1-9])0{0,6})$"
);
const SESSION: &str = "^[0-9a-fA-F]{32}$";
const SESSION_EXAMPLE: &str = "0000000000000001a1b2c3d4e5f60718";
/// Nobody has more.
const MOST: u64 = 999_999_999_999;

/// Schemas of what is sent, as OpenAPI 3.1 keeps them.
pub(super) fn types() -> SchemaGenerator {
    let settings = SchemaSettings::draft2020_12().for_serialize();
    let settings = settings.with(|settings| {
        settings.definitions_path = "/components/schemas".into();
        settings.meta_schema = None;
    });
    settings.into_generator()
}

/// The schema of a type, by its name.
pub(super) fn of<T: JsonSchema>(types: &mut SchemaGenerator) -> Value {
    types.subschema_for::<T>().to_value()
}

/// The body of every refusal.
pub(super) fn problem() -> Value {
    let codes: Vec<&str> = ALL.iter().map(|fault| fault.code).collect();
    json!({
        "description": "An error (RFC 9457). Some errors have extra fields, such as `leader` or `trade`.",
        "type": "object",
        "required": ["type", "title", "status", "code", "error", "detail"],
        "properties": {
            "type": { "type": "string", "description": "Path of the error's description: `/errors/<code>`." },
            "title": { "type": "string", "description": "Short summary, fixed for each code." },
            "status": { "type": "integer", "minimum": 400, "maximum": 599 },
            "code": { "type": "string", "enum": codes },
            "error": { "type": "string", "description": "The title, or a more specific message." },
            "detail": { "type": "string", "description": "What failed and what to do." },
        },
    })
}

pub(super) fn problem_ref() -> Value {
    json!({ "$ref": "#/components/schemas/Problem" })
}

/// An answer for each status of the catalogue.
pub(super) fn refusals() -> Value {
    let mut all = json!({});
    for status in ALL.iter().map(|fault| fault.status) {
        let same = ALL.iter().filter(|fault| fault.status == status);
        let codes: Vec<&str> = same.map(|fault| fault.code).collect();
        all[status.to_string()] = json!({
            "description": codes.join(", "),
            "content": { "application/problem+json": { "schema": problem_ref() } },
        });
    }
    all
}

pub(super) fn security() -> Value {
    json!({
        "operator": { "type": "http", "scheme": "bearer", "description": "The operator's token (--http-token)." },
        "user": {
            "type": "http", "scheme": "basic",
            "description": "An etcd user's name and password, for the status, metrics, backups, receipts and signed reads.",
        },
        "signature": {
            "type": "apiKey", "in": "header", "name": "Authorization",
            "description": "`Synod deadline=…,nonce=…,signature=…`: the owner's EIP-712 signature. \
                `synod request` creates it.",
        },
    })
}

pub(super) fn status_in_words(status: u16) -> &'static str {
    match status {
        200 => "OK",
        202 => "Offered, but not yet settled",
        304 => "Not modified",
        403 | 404 | 409 | 412 => "A signed refusal, or an error",
        503 => "Not ready",
        other => panic!("{other} has no words here"),
    }
}

/// By name; a route takes those that it lists.
#[expect(clippy::too_many_lines, reason = "a table")]
pub(super) fn parameters() -> Value {
    let number =
        json!({ "type": "integer", "format": "uint64", "minimum": 0, "maximum": u64::MAX });
    let all = [
        (
            "query",
            "from",
            "Start of the page: 0, or `next` from the previous page",
            number.clone(),
            json!(0),
        ),
        (
            "query",
            "after",
            "List only later records: `next` from the previous response",
            number.clone(),
            json!(0),
        ),
        (
            "query",
            "limit",
            "Maximum number of items in the page",
            json!({ "type": "integer", "minimum": 1, "maximum": LIMIT_MAX, "default": LIMIT_MAX }),
            json!(100),
        ),
        (
            "query",
            "consistency",
            "`linearizable` includes every write acknowledged before the request. `local` returns this node's \
             state, which may be stale. The default is `linearizable` on the leader and `local` on other nodes",
            json!({ "type": "string", "enum": ["local", "linearizable"] }),
            json!("local"),
        ),
        (
            "query",
            "min_index",
            "Wait until this node has applied the log up to this index",
            number.clone(),
            json!(5),
        ),
        (
            "header",
            "Synod-Session",
            "A session id from `POST /sessions`. It needs Synod-Sequence, and excludes Idempotency-Key",
            json!({ "type": "string", "pattern": SESSION }),
            json!(SESSION_EXAMPLE),
        ),
        (
            "header",
            "Synod-Sequence",
            "The increment's number in its session. A retry with the same number takes effect only once",
            number,
            json!(1),
        ),
        (
            "path",
            "session",
            "A session id from `POST /sessions`",
            json!({ "type": "string", "pattern": SESSION }),
            json!(SESSION_EXAMPLE),
        ),
        (
            "path",
            "ticket",
            "A ticket from `POST /undo`",
            json!({ "type": "string" }),
            json!("00".repeat(16)),
        ),
        (
            "query",
            "allow_stale",
            "Without a quorum, give a backup that is marked as possibly stale",
            json!({ "type": "boolean", "default": false }),
            json!(true),
        ),
        (
            "query",
            "forward",
            "Let a follower forward the request to the leader",
            json!({ "type": "boolean", "default": false }),
            json!(true),
        ),
        (
            "query",
            "node",
            "The token id of the node in whose name the request is made. Any other node refuses it",
            json!({ "type": "integer", "minimum": 0 }),
            json!(1),
        ),
        (
            "query",
            "serializable",
            "Require only local reads, and no quorum",
            json!({ "type": "boolean", "default": false }),
            json!(true),
        ),
        (
            "query",
            "exclude",
            "A check or an alarm to ignore; may be repeated",
            json!({ "type": "string" }),
            json!("NOSPACE"),
        ),
        (
            "query",
            "verbose",
            "At /readyz, return the result of every check. The other probes ignore it",
            json!({ "type": "boolean", "default": false }),
            json!(true),
        ),
        (
            "query",
            "nonce",
            "32 random bytes in hex, generated by the caller",
            json!({ "type": "string", "pattern": "^(0x)?[0-9a-fA-F]{64}$" }),
            json!("5d".repeat(32)),
        ),
        (
            "header",
            "Idempotency-Key",
            "A unique key for the request. A retry with the same key takes effect only once",
            json!({ "type": "string", "pattern": "^[!-~]([ -~]*[!-~])?$", "maxLength": KEY_LEN_MAX }),
            json!("2f1c6f0a-6d3c-4a55-9a3e-0d6c1f1e7b11"),
        ),
        (
            "header",
            "If-None-Match",
            "The `ETag` of an earlier response",
            json!({ "type": "string" }),
            json!("\"0123\""),
        ),
        (
            "path",
            "id",
            "The trade's `id`",
            json!({ "type": "string", "pattern": "^[0-9]{1,19}-[0-9]{1,19}-[0-9]{1,19}$" }),
            json!("1-1-3"),
        ),
        (
            "path",
            "word",
            "The action to take",
            json!({ "type": "string", "enum": ["accept", "reject", "cancel"] }),
            json!("accept"),
        ),
        (
            "path",
            "token",
            "A member's token id",
            json!({ "type": "integer", "minimum": 1 }),
            json!(1),
        ),
        (
            "query",
            "session_key",
            "The session key of one of the member's boots. The default is its latest boot",
            json!({ "type": "string", "pattern": "^(0x)?[0-9a-fA-F]{66}$" }),
            json!("02".repeat(33)),
        ),
        (
            "path",
            "value",
            "The increment's `new_value`",
            json!({ "type": "integer", "minimum": 1 }),
            json!(1),
        ),
        (
            "path",
            "revision",
            "The revision in the write's response",
            json!({ "type": "integer", "minimum": 1 }),
            json!(1),
        ),
        (
            "path",
            "index",
            "The operation's `inclusion.index`",
            json!({ "type": "integer", "minimum": 1 }),
            json!(1),
        ),
        (
            "path",
            "position",
            "The operation's `inclusion.position`",
            json!({ "type": "integer", "minimum": 1 }),
            json!(1),
        ),
        (
            "query",
            "format",
            "The receipt's format. Format 2 writes the operation's numbers as strings",
            json!({ "type": "integer", "minimum": 1, "maximum": 2, "default": 1 }),
            json!(2),
        ),
        (
            "query",
            "size",
            "Return only `operation` and `inclusion`, for the checkpoint of this size",
            json!({ "type": "integer", "minimum": 1 }),
            json!(1),
        ),
        (
            "path",
            "name",
            "A counter's name",
            json!({ "type": "string", "pattern": "^[A-Za-z0-9._~-]{1,128}$" }),
            json!("disk"),
        ),
        (
            "path",
            "code",
            "An error `code`",
            json!({ "type": "string" }),
            json!("not-now"),
        ),
        (
            "path",
            "file",
            "The name of a file that the console's page loads",
            json!({ "type": "string" }),
            json!("main.js"),
        ),
    ];
    let mut named = json!({});
    for (place, name, says, schema, example) in all {
        named[name] = json!({
            "in": place, "name": name, "description": says, "required": place == "path" || name == "nonce",
            "schema": schema, "example": example,
        });
    }
    named
}

/// `POST /increment`.
pub(crate) fn increment() -> Value {
    let schema = json!({
        "type": "object", "additionalProperties": false,
        "properties": {
            "count": {
                "type": ["integer", "string"],
                "minimum": 1,
                "maximum": COUNT_MAX,
                "pattern": format!("^([1-9][0-9]{{0,{}}}|{COUNT_MAX})$", COUNT_MAX.ilog10() - 1),
                "default": 1,
            },
            "key": key(),
            "session": {
                "type": ["string", "null"], "pattern": SESSION,
                "description": "Session id. Use either this field or the Synod-Session header.",
            },
            "sequence": {
                "type": ["integer", "string", "null"], "minimum": 0, "maximum": u64::MAX, "pattern": "^[0-9]{1,19}$",
                "description": "Sequence number. Use either this field or the Synod-Sequence header.",
            },
        },
    });
    json!({ "schema": schema, "example": { "count": 1 } })
}

/// As the header `Idempotency-Key`, where a signature covers it.
fn key() -> Value {
    json!({
        "type": ["string", "null"],
        "minLength": 1,
        "maxLength": KEY_LEN_MAX,
        "description": "Idempotency key. Use either this field or the Idempotency-Key header.",
    })
}

/// `POST /trades`: an order, or several.
pub(super) fn order() -> Value {
    let mut price = decimal(1e-9, PRICE);
    price
        .as_array_mut()
        .unwrap()
        .push(json!({ "type": "null" }));
    let one = |amount: &str, schema: Value| {
        json!({
            "type": "object", "additionalProperties": false, "required": ["type", "with", amount],
            "properties": {
                "type": { "type": "string", "enum": ["sell", "buy", "SELL", "BUY"] },
                "with": {
                    "type": ["integer", "string"],
                    "minimum": 0,
                    "maximum": u64::MAX,
                    "pattern": "^[0-9]{1,19}$",
                    "description": "Token id of the counterparty.",
                },
                amount: schema,
                "price": { "anyOf": price, "description": "Total price, in a currency that both parties agree on. More than two decimals need feature level 3." },
                "note": {
                    "type": ["string", "null"],
                    "maxLength": LINE_LEN_MAX,
                    "pattern": "^[^\\u0000-\\u0008\\u000a-\\u001f\\u007f-\\u009f\\u2028\\u2029]*$",
                    "description": "One line of up to 256 bytes in UTF-8. Feature level 1 allows only 32 bytes of plain text.",
                },
                "key": key(),
                "wait": {
                    "enum": [true, false, null, 1, 0, "true", "false", "1", "0"],
                    "default": true,
                    "description": "If true, respond when the trade is finished. If false, respond once it is offered.",
                },
            },
        })
    };
    let whole = json!({
        "type": ["integer", "string"],
        "minimum": 1,
        "maximum": u64::MAX,
        "pattern": "^[1-9][0-9]{0,18}$",
        "description": "Amount in watt-hours. 1000 Wh are one credit.",
    });
    let orders = [
        one("amount", json!({ "anyOf": decimal(0.001, CREDITS) })),
        one("amount_wh", whole),
    ];
    let list = json!({ "type": "array", "minItems": 1, "maxItems": BATCH_LEN_MAX, "items": { "anyOf": orders } });
    let [credits, watt_hours] = orders;
    json!({
        "schema": { "anyOf": [credits, watt_hours, list] },
        "example": { "type": "sell", "with": 2, "amount": 2.5 },
    })
}

/// A JSON number, or the same as text: both are read digit by digit.
fn decimal(step: f64, pattern: &str) -> Value {
    json!([
        { "type": "number", "exclusiveMinimum": 0, "maximum": MOST, "multipleOf": step },
        { "type": "string", "pattern": pattern },
    ])
}

/// What a list of orders is answered with.
pub(super) fn trades_offered() -> Value {
    json!({
        "type": "object", "required": ["success", "trades"],
        "properties": {
            "success": { "type": "boolean", "description": "True if every trade settled." },
            "trades": {
                "type": "array",
                "items": { "type": "object", "required": ["status"] },
                "description": "One result per request, in order, with its HTTP status in `status`.",
            },
        },
    })
}

fn hash(description: &str) -> Value {
    json!({ "type": ["string", "null"], "pattern": "^(0x)?[0-9a-fA-F]{64}$", "description": description })
}

fn unsigned(types: Value, description: &str) -> Value {
    json!({
        "type": types, "minimum": 0, "maximum": u64::MAX, "pattern": "^[0-9]{1,19}$", "description": description,
    })
}

pub(crate) fn counter_create() -> Value {
    let schema = json!({
        "type": "object", "additionalProperties": false,
        "properties": {
            "nonce": hash("32 random bytes. Repeat them only in a retry."),
            "digest": hash("The digest of the caller's state."),
            "note": { "type": ["string", "null"], "pattern": "^(0x)?([0-9a-fA-F]{2}){0,256}$" },
            "accept_recovery": unsigned(json!(["integer", "string", "null"]), "The cluster's recovery term."),
            "max_cold_starts": unsigned(json!(["integer", "string", "null"]), "The most cold starts to accept."),
        },
    });
    json!({ "schema": schema, "example": { "nonce": "5d".repeat(32) } })
}

pub(crate) fn counter_advance() -> Value {
    let mut body = counter_create();
    body["example"]["expected"] = json!(0);
    body["schema"]["required"] = json!(["expected"]);
    let fields = &mut body["schema"]["properties"];
    fields["expected"] = unsigned(json!(["integer", "string"]), "The counter's current value.");
    fields["expected_digest"] = hash("The counter's current digest.");
    body
}

pub(super) fn signed_read() -> Value {
    let number = |description| unsigned(json!(["integer", "string", "null"]), description);
    let schema = json!({
        "type": "object", "additionalProperties": false, "required": ["key"],
        "properties": {
            "key": { "type": "string", "pattern": "^0x([0-9a-fA-F]{2})+$" },
            "range_end": { "type": ["string", "null"], "pattern": "^0x([0-9a-fA-F]{2})*$" },
            "nonce": hash("32 random bytes, which prove that the read is fresh."),
            "limit": number("The most keys to return."),
            "revision": number("An earlier revision to read."),
            "keys_only": { "enum": [true, false, 1, 0, "true", "false", "1", "0", null] },
        },
    });
    json!({ "schema": schema, "example": { "key": "0x2f61", "nonce": "5d".repeat(32) } })
}

pub(super) fn proven_operation() -> Value {
    json!({
        "type": "object", "required": ["operation", "inclusion", "signed"],
        "description": "The request's result, its Merkle proof, and a checkpoint that a majority has signed.",
    })
}

pub(crate) fn adoption() -> Value {
    let schema = json!({
        "type": "object", "additionalProperties": false, "required": ["signature"],
        "properties": { "signature": { "type": "string", "pattern": "^(0x)?([0-9a-fA-F]{2})+$", "maxLength": 8_192 } },
    });
    json!({ "schema": schema, "example": { "signature": format!("0x{}", "01".repeat(65)) } })
}

pub(crate) fn app_decision() -> Value {
    let schema = json!({
        "type": "object", "additionalProperties": false, "required": ["app", "number", "admitted", "signature"],
        "properties": {
            "app": { "type": "string", "pattern": "^(0x)?[0-9a-fA-F]{40}$" },
            "number": { "type": "integer", "minimum": 0, "maximum": u64::MAX },
            "admitted": { "type": "boolean" },
            "kms": { "type": ["string", "null"] },
            "quota_bytes": { "type": ["integer", "null"], "minimum": 0, "maximum": u64::MAX },
            "signature": { "type": "string", "pattern": "^(0x)?([0-9a-fA-F]{2})*$", "maxLength": 8_192 },
        },
    });
    let example = json!({ "app": "07".repeat(20), "number": 1, "admitted": true, "signature": "01".repeat(65) });
    json!({ "schema": schema, "example": example })
}

pub(crate) fn quotas() -> Value {
    let quota = json!({ "type": "integer", "multipleOf": 1 << 20, "minimum": 1 << 20, "maximum": 8_u64 << 30 });
    let schema = json!({
        "type": "object", "additionalProperties": false,
        "required": ["kv_quota_bytes", "kv_app_quota_bytes", "kv_all_apps_quota_bytes", "number", "signature"],
        "properties": {
            "kv_quota_bytes": quota, "kv_app_quota_bytes": quota, "kv_all_apps_quota_bytes": quota,
            "number": { "type": "integer", "minimum": 0, "maximum": u64::MAX },
            "signature": { "type": "string", "pattern": "^(0x)?([0-9a-fA-F]{2})*$", "maxLength": 8_192 },
        },
    });
    let example = synod_api::types::Quotas::default().next([1 << 30, 16 << 20, 256 << 20]);
    json!({ "schema": schema, "example": example.request(&"01".repeat(65)) })
}

pub(crate) fn leave() -> Value {
    let schema = json!({
        "type": "object", "additionalProperties": false,
        "properties": {
            "refund": {
                "enum": [true, false, 1, 0, "true", "false", "1", "0"],
                "default": false,
                "description": "Send the wallet's remaining ether to the account that owned the token at registration.",
            },
        },
    });
    json!({ "schema": schema, "example": { "refund": true } })
}

pub(crate) fn restore() -> Value {
    let header = json!({ "type": "string", "description": "The first 138 bytes of the backup file, in hex." });
    let schema = json!({
        "type": "object", "additionalProperties": false, "required": ["header"],
        "properties": { "sha256": { "type": "string", "description": "Of the whole file, in hex. Needed after a key rotation." }, "header": header },
    });
    let example = format!("{}0102{}", hex::encode("SYNODBAK"), "00".repeat(128));
    json!({ "schema": schema, "example": { "header": example } })
}

pub(crate) fn backup_check() -> Value {
    let mut body = restore();
    let header = body["schema"]["properties"]["header"].take();
    let decrypt_only = json!({
        "type": ["boolean", "null"], "description": "Only authenticate the file. An unregistered node can do that too.",
    });
    body["schema"]["properties"] = json!({ "header": header, "decrypt_only": decrypt_only });
    body
}

pub(crate) fn undo() -> Value {
    let mut body = restore();
    let hex = |description| json!({ "type": "string", "description": description });
    for (name, schema, example) in [
        (
            "sha256",
            hex("Of the uploaded file, in hex."),
            json!("00".repeat(32)),
        ),
        ("prefix", hex("In hex."), json!("2f")),
        ("overwrite", json!({ "type": "boolean" }), json!(false)),
        (
            "signature",
            hex("Of the line from `synod snapshot undo --print`."),
            json!("01".repeat(65)),
        ),
    ] {
        (body["schema"]["properties"][name], body["example"][name]) = (schema, example);
    }
    body["schema"]["required"] = json!(["header", "sha256", "prefix", "overwrite", "signature"]);
    body
}

pub(crate) fn recovery() -> Value {
    let discard = json!({ "type": "boolean", "description": "Recover even if a scheduled backup is newer than the remaining logs." });
    let schema = json!({
        "type": "object", "additionalProperties": false, "properties": { "discard_newer_writes": discard },
    });
    json!({ "schema": schema, "example": { "discard_newer_writes": false } })
}

pub(crate) fn upgrade() -> Value {
    let level = json!({ "type": "integer", "minimum": 1, "maximum": u8::MAX, "description": "The new feature level." });
    let schema = json!({
        "type": "object", "additionalProperties": false, "required": ["level"], "properties": { "level": level },
    });
    json!({ "schema": schema, "example": { "level": 2 } })
}

/// What became of it, in words.
pub(super) fn done() -> Value {
    json!({
        "type": "object", "required": ["success", "message"],
        "properties": { "success": { "type": "boolean" }, "message": { "type": "string" } },
    })
}

/// `synod verify` reads it; `src/attest/document.rs` has its fields.
pub(super) fn evidence() -> Value {
    json!({ "type": "object", "description": "An evidence document. Check it with `synod verify`." })
}
