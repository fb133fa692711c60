//! The requests of `synod bench trades`. Sales and purchases alternate, so no account runs empty.

use hyper::body::Bytes;
use serde_json::{Value, json};

/// How a node begins its response if every trade has settled. Any other response is parsed.
const ALL_SETTLED: &[u8] = br#"{"success":true"#;

#[derive(PartialEq, Eq)]
pub(super) struct Trades {
    /// For even and for odd requests.
    bodies: [Bytes; 2],
    list: Option<u64>,
}

impl Trades {
    pub(super) fn new(with: u64, list: Option<u64>) -> Self {
        let order = |number: u64| {
            let side = if number.is_multiple_of(2) {
                "sell"
            } else {
                "buy"
            };
            json!({ "type": side, "with": with, "amount_wh": 1 })
        };
        let body = |first| match list {
            None => order(first),
            Some(len) => (first..first + len).map(order).collect(),
        };
        let bodies = [0, 1].map(|first| body(first).to_string().into());
        Self { bodies, list }
    }

    pub(super) fn body(&self, number: u64) -> Bytes {
        self.bodies[usize::from(!number.is_multiple_of(2))].clone()
    }

    /// The settled trades in a response with status 200, and the first failure.
    pub(super) fn settled(&self, body: &[u8]) -> (u64, Result<(), String>) {
        if self.list.is_none() || body.starts_with(ALL_SETTLED) {
            return (self.list.unwrap_or(1), Ok(()));
        }
        let response: Value = serde_json::from_slice(body).unwrap_or_default();
        let Some(rows) = response["trades"].as_array() else {
            return (0, Err("the response is not a list of trades".to_owned()));
        };
        let (settled, failed): (Vec<_>, Vec<_>) =
            rows.iter().partition(|row| row["success"] == true);
        let status = failed
            .first()
            .map(|row| row["status"].as_u64().unwrap_or_default());
        let failure = status.map(|status| format!("status {status} for a trade in the list"));
        (settled.len() as u64, failure.map_or(Ok(()), Err))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_alternates_sides_and_only_its_settled_trades_count() {
        let trades = Trades::new(2, Some(3));
        let body: Vec<Value> = serde_json::from_slice(&trades.body(1)).unwrap();
        let sides: Vec<_> = body.iter().map(|order| order["type"].clone()).collect();
        assert_eq!(sides, ["buy", "sell", "buy"]);
        assert_eq!(
            trades.settled(br#"{"success":true,"trades":[]}"#),
            (3, Ok(()))
        );
        let (settled, outcome) =
            trades.settled(br#"{"success":false,"trades":[{"success":true},{"status":503}]}"#);
        assert!(settled == 1 && outcome.unwrap_err().contains("503"));
        assert_eq!(trades.settled(b"oops").0, 0);
    }
}
