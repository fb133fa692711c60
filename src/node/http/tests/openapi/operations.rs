//! The builders that rows of the route table use to describe their responses and errors.

use super::parts::{self, of};
use super::*;
use schemars::JsonSchema;
use synod_api::errors::*;

const JSON: &str = "application/json";
const TEXT: &str = "text/plain";

/// What any route may refuse.
pub(super) const EVERYWHERE: &[Fault] = &[
    BAD_QUERY,
    TOKEN_MISSING,
    SIGNATURE_REFUSED,
    FOREIGN_ORIGIN,
    CROSS_SITE,
    PERMISSION_DENIED,
    BODY_TOO_SLOW,
    BODY_REFUSED,
    UNKNOWN_HOST,
    TOO_MANY_REQUESTS,
    TOO_MANY_SIGNED,
    NO_ANSWER,
];
/// What no described route refuses: another method, a dropped route, a port that has a certificate.
pub(super) const NOWHERE: &[Fault] = &[WRONG_METHOD, DROPPED, TLS_EXPECTED, APP_FORBIDDEN];

/// What the routes of volumes refuse.
pub(crate) const VOLUME: &[Fault] = &[BAD_COUNTER, APP_FORBIDDEN, NOT_NOW, OUTCOME_UNKNOWN];

/// The OpenAPI description of a route, without what its row already says.
#[derive(Default)]
pub(crate) struct Operation {
    summary: &'static str,
    /// Schema and example.
    pub(super) body: Option<Value>,
    pub(super) answers: Vec<Good>,
    /// Schemas of the named types in `answers`.
    pub(super) definitions: serde_json::Map<String, Value>,
    /// It has an `ETag`.
    pub(super) tagged: bool,
    idempotent: bool,
    sequenced: bool,
    nonce_optional: bool,
    pub(super) refuses: &'static [Fault],
}

/// An answer that is no refusal.
pub(super) struct Good {
    pub(super) status: u16,
    pub(super) media: &'static str,
    schema: Value,
}

impl Operation {
    fn or(mut self, status: u16, media: &'static str, schema: Value) -> Self {
        self.answers.push(Good {
            status,
            media,
            schema,
        });
        self
    }

    fn schema_of<T: JsonSchema>(&mut self) -> Value {
        let mut types = parts::types();
        let schema = of::<T>(&mut types);
        self.definitions.extend(types.take_definitions(true));
        schema
    }

    pub(crate) fn or_json<T: JsonSchema>(mut self, status: u16) -> Self {
        let schema = self.schema_of::<T>();
        self.or(status, JSON, schema)
    }

    pub(crate) fn summary(self, summary: &'static str) -> Self {
        Self { summary, ..self }
    }

    /// `body` has the fields `schema` and `example`.
    pub(crate) fn body(mut self, body: Value) -> Self {
        self.body = Some(body);
        self
    }

    /// Errors besides those that every route can return.
    pub(crate) fn errors(self, refuses: &'static [Fault]) -> Self {
        Self { refuses, ..self }
    }

    pub(crate) fn etag(mut self) -> Self {
        self.tagged = true;
        self
    }

    pub(crate) fn idempotent(mut self) -> Self {
        self.idempotent = true;
        self
    }

    pub(crate) fn sequenced(mut self) -> Self {
        self.sequenced = true;
        self
    }

    /// Names of the path, query and header parameters.
    pub(super) fn parameters(&self, route: &Route) -> Vec<&'static str> {
        let mut names: Vec<&str> = route.path.split(['{', '}']).skip(1).step_by(2).collect();
        names.extend(route.query);
        names.extend(self.idempotent.then_some("Idempotency-Key"));
        if self.sequenced {
            names.extend(["Synod-Session", "Synod-Sequence"]);
        }
        names.extend(self.tagged.then_some("If-None-Match"));
        names
    }

    /// As OpenAPI says it.
    pub(super) fn described(&self, route: &Route) -> Value {
        let mut responses = json!({});
        for good in &self.answers {
            let response = &mut responses[good.status.to_string()];
            response["description"] = json!(parts::status_in_words(good.status));
            response["content"][good.media] = json!({ "schema": good.schema });
            if self.tagged {
                response["headers"]["ETag"] = json!({ "schema": { "type": "string" } });
            }
        }
        if self.tagged {
            responses["304"] = json!({ "description": parts::status_in_words(304) });
        }
        for fault in self.refuses.iter().chain(EVERYWHERE) {
            // a list of parts, too, may be the answer of a node that is not ready
            let status = fault.status.to_string();
            if responses.get(&status).is_none() {
                responses[&status] = json!({ "$ref": format!("#/components/responses/{status}") });
            }
        }
        let codes: Vec<&str> = self.refuses.iter().map(|fault| fault.code).collect();
        let mut described = json!({ "summary": self.summary, "responses": responses });
        if !codes.is_empty() {
            described["x-refusals"] = json!(codes);
        }
        let takes = self.parameters(route);
        if !takes.is_empty() {
            let shared = parts::parameters();
            // A query parameter may have the name of another route's path parameter.
            let fits =
                |name: &&str, it: &Value| (it["in"] == "query") == route.query.contains(name);
            let named = |name: &&str| match shared.get(name).filter(|it| fits(name, it)) {
                Some(nonce) if self.nonce_optional && *name == "nonce" => {
                    let mut nonce = nonce.clone();
                    nonce["required"] = json!(false);
                    nonce
                }
                Some(_) => json!({ "$ref": format!("#/components/parameters/{name}") }),
                None => {
                    let in_path = !route.query.contains(name);
                    let place = if in_path { "path" } else { "query" };
                    json!({ "in": place, "name": name, "required": in_path, "schema": { "type": "string" } })
                }
            };
            described["parameters"] = takes.iter().map(named).collect();
        }
        if let Some(body) = &self.body {
            // what nobody has to say is left out by an empty body
            let required =
                body["schema"]["required"].is_array() || body["schema"]["anyOf"].is_array();
            described["requestBody"] = json!({ "required": required, "content": { JSON: body } });
        }
        described
    }
}

/// The rows of the table that the document describes: all but the removed routes and those of the control socket.
pub(super) fn all() -> Vec<(Route, Operation)> {
    let rows = routes::all().into_iter();
    let rows = rows.filter(|route| {
        route.method.is_some() && route.permission != table::Permission::ControlSocket
    });
    let described = rows.map(|route| {
        let describe = route
            .operation
            .unwrap_or_else(|| panic!("{} needs a description after =>", route.path));
        (route, describe())
    });
    described.collect()
}

pub(crate) fn json<T: JsonSchema>() -> Operation {
    Operation::default().or_json::<T>(200)
}

/// A read of replicated state.
pub(crate) fn replicated<T: JsonSchema>() -> Operation {
    json::<T>().errors(&[NOT_NOW, NOT_FRESH]).etag()
}

pub(crate) fn text(media: &'static str) -> Operation {
    Operation::default().or(200, media, json!({ "type": "string" }))
}

pub(crate) fn text_or_object() -> Operation {
    text(TEXT).or(200, JSON, json!({ "type": "object" }))
}

pub(crate) fn console_file() -> Operation {
    text("text/javascript").or(200, "text/css", json!({ "type": "string" }))
}

pub(crate) fn object() -> Operation {
    Operation::default().or(200, JSON, json!({ "type": "object" }))
}

pub(crate) fn nullable(kind: &str) -> Operation {
    Operation::default().or(200, JSON, json!({ "type": [kind, "null"] }))
}

/// `success` and `message`.
pub(crate) fn message() -> Operation {
    Operation::default().or(200, JSON, parts::done())
}

pub(crate) fn evidence() -> Operation {
    Operation::default().or(200, JSON, parts::evidence())
}

pub(crate) fn receipt() -> Operation {
    object().errors(&[NO_OPERATION, NOT_APPLIED, NOT_KEPT, NOT_NOW])
}

pub(crate) fn signed_read() -> Operation {
    object()
        .body(parts::signed_read())
        .errors(&[BAD_READ, NOT_NOW])
}

pub(crate) fn readiness() -> Operation {
    text(TEXT)
        .or_json::<Vec<Part>>(200)
        .or_json::<Vec<Part>>(503)
        .or(503, "application/problem+json", parts::problem_ref())
        .errors(&[NOT_READY])
}

/// The answer of a named counter. It has one of the statuses in `refusals` if the counter refuses the request.
pub(crate) fn signed_answer(refusals: &[u16]) -> Operation {
    let mut operation = Operation::default().or(200, JSON, parts::proven_operation());
    for &status in refusals {
        operation = operation.or(status, JSON, parts::proven_operation());
        operation = operation.or(status, "application/problem+json", parts::problem_ref());
    }
    operation.nonce_optional = true;
    operation.errors(&[BAD_COUNTER, NOT_NOW, OUTCOME_UNKNOWN])
}

pub(crate) fn trade_offer() -> Operation {
    let mut operation = Operation::default();
    let offered = json!({ "anyOf": [operation.schema_of::<TradeEnd>(), parts::trades_offered()] });
    operation
        .or(200, JSON, offered)
        .or_json::<TradeEnd>(202)
        .body(parts::order())
        .idempotent()
        .errors(&[
            BAD_TRADE,
            BAD_AMOUNT,
            BAD_KEY,
            TRADE_REFUSED,
            TRADE_EXPIRED,
            SELF_TRADE,
            UNKNOWN_NODE,
            INSUFFICIENT,
            CANNOT_TRADE,
            WRONG_NODE,
            KEY_USED,
            NOT_NOW,
            OUTCOME_UNKNOWN,
        ])
}

/// The schema is that of each event, with its fields as the stream has them.
pub(crate) fn event_stream() -> Operation {
    let text = json!({ "type": "string" });
    let kinds = [
        "state", "members", "counter", "balances", "trade", "line", "reset",
    ];
    let event = json!({
        "type": "object",
        "properties": {
            "event": { "enum": kinds },
            "id": text,
            "data": { "type": "string", "description": "JSON" },
            "retry": { "type": "integer", "description": "Milliseconds" },
        },
        "required": ["event", "data"],
    });
    Operation::default()
        .or(200, "text/event-stream", event)
        .errors(&[TOO_MANY_READERS])
}
