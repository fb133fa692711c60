//! The typed requests of the client.

use super::{Client, Error, Method, Request};
use crate::types::{
    Acknowledgement, Admission, Balances, ClockView, Consistency, Counter, Incremented, Members,
    Peers, Session, Status, Trade, TradeEnd, TradesPage, UpgradeStatus,
};
use serde::de::DeserializeOwned;
use serde_json::json;
use synod_wire::terms::Price;
use synod_wire::trade::Side;
use synod_wire::{TradeId, Wh};

/// What a party can do about a pending trade.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Decision {
    /// The counterparty accepts the offer.
    Accept,
    /// The counterparty rejects it.
    Reject,
    /// The proposer withdraws it.
    Cancel,
}

impl Client {
    /// `GET /status`.
    pub fn status(&self) -> Request<'_, Status> {
        Box::pin(self.get("/status"))
    }

    /// `GET /members`.
    pub fn members(&self) -> Request<'_, Members> {
        Box::pin(self.get("/members"))
    }

    /// `GET /admission`.
    pub fn admission(&self) -> Request<'_, Admission> {
        Box::pin(self.get("/admission"))
    }

    /// `GET /peers`.
    pub fn peers(&self) -> Request<'_, Peers> {
        Box::pin(self.get("/peers"))
    }

    /// `GET /counter`.
    pub async fn counter(&self) -> Result<Counter, Error> {
        self.get_state("/counter", Vec::new()).await
    }

    /// `GET /balances`.
    pub async fn balances(&self) -> Result<Balances, Error> {
        self.get_state("/balances", Vec::new()).await
    }

    /// `GET /clock`.
    pub async fn clock(&self) -> Result<ClockView, Error> {
        self.get_state("/clock", Vec::new()).await
    }

    /// `GET /trades`: the pending trades, and up to `limit` finished ones. `from` is 0, or `next` of the last page.
    pub async fn trades(&self, from: u64, limit: u64) -> Result<TradesPage, Error> {
        let query = vec![format!("from={from}&limit={limit}")];
        self.get_state("/trades", query).await
    }

    /// `POST /increment`: adds 1 to the counter. A follower responds with a problem that names the leader.
    pub async fn increment(&self) -> Result<Incremented, Error> {
        self.call(Method::POST, "/increment", "").await
    }

    /// `POST /sessions`: opens a session, in which increments can be retried safely at any rate.
    pub async fn open_session(&self) -> Result<Session, Error> {
        self.call(Method::POST, "/sessions", "").await
    }

    /// `POST /increment` in a session, at any node. It adds `count` once, however often it is called with this `sequence`.
    pub async fn increment_in(
        &self,
        session: &Session,
        sequence: u64,
        count: u32,
    ) -> Result<Incremented, Error> {
        let body = json!({ "session": session.session, "sequence": sequence, "count": count });
        self.call(Method::POST, "/increment?forward=true", &body.to_string())
            .await
    }

    /// `DELETE /sessions/ID`. It also succeeds if the session has already ended.
    pub async fn close_session(&self, session: &Session) -> Result<Acknowledgement, Error> {
        // The id comes from a node, and must stay one segment of the path.
        let id = session
            .session
            .replace(|c: char| !c.is_ascii_hexdigit(), "-");
        self.call(Method::DELETE, &format!("/sessions/{id}"), "")
            .await
    }

    /// `POST /trades`: offers a trade to node `with`, and returns without waiting for the outcome.
    pub async fn offer(
        &self,
        side: Side,
        with: u64,
        amount: Wh,
        price: Option<Price>,
        note: &str,
    ) -> Result<Trade, Error> {
        self.require_one_node()?;
        let side = side.name().to_ascii_lowercase();
        let (amount, price) = (amount.to_string(), price.map(|price| price.to_string()));
        let order = json!({ "type": side, "with": with, "amount": amount, "price": price, "note": note, "wait": false });
        let offered: TradeEnd = self
            .call(Method::POST, "/trades", &order.to_string())
            .await?;
        Ok(offered.trade)
    }

    /// `POST /trades/ID/accept`, `reject` or `cancel`.
    pub async fn decide(&self, id: TradeId, decision: Decision) -> Result<Acknowledgement, Error> {
        self.require_one_node()?;
        let path = match decision {
            Decision::Accept => format!("/trades/{id}/accept"),
            Decision::Reject => format!("/trades/{id}/reject"),
            Decision::Cancel => format!("/trades/{id}/cancel"),
        };
        self.call(Method::POST, &path, "").await
    }

    /// `POST /election`: forces an election. It waits for a transaction, so it may need a longer time limit.
    pub async fn election(&self) -> Result<Acknowledgement, Error> {
        self.call(Method::POST, "/election", "").await
    }

    /// `GET /upgrade`.
    pub fn upgrade_status(&self) -> Request<'_, UpgradeStatus> {
        Box::pin(self.get("/upgrade"))
    }

    /// `POST /upgrade`: raises the cluster's feature level for good. It needs the owner's signature or the control socket.
    pub async fn raise_level(&self, level: u8) -> Result<Acknowledgement, Error> {
        let body = json!({ "level": level }).to_string();
        self.call(Method::POST, "/upgrade", &body).await
    }

    /// Reads replicated state with the client's consistency and minimum index.
    async fn get_state<T: DeserializeOwned>(
        &self,
        path: &str,
        mut query: Vec<String>,
    ) -> Result<T, Error> {
        query.extend(self.consistency.map(|consistency| match consistency {
            Consistency::Local => "consistency=local".to_owned(),
            Consistency::Linearizable => "consistency=linearizable".to_owned(),
        }));
        query.extend((self.min_index > 0).then(|| format!("min_index={}", self.min_index)));
        let path = format!("{path}?{}", query.join("&"));
        self.get(path.trim_end_matches('?')).await
    }
}
