//! The session of one client of `synod bench sessions`. It uses the client's own connection.

use super::Plan;
use super::connection::{Connection, answer};
use anyhow::ensure;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::HeaderValue;
use hyper::{Method, Request};
use synod_api::types;

pub(super) struct Session {
    id: HeaderValue,
    /// It advances only after an acknowledgement, so a failed write is repeated and counts once.
    pub sequence: u64,
}

impl Session {
    pub(super) async fn open(plan: &Plan, connection: &mut Connection) -> anyhow::Result<Self> {
        let request = plan.request(Method::POST, "/sessions", Full::default())?;
        let (status, body) = answer(connection, request).await?;
        ensure!(
            status.is_success(),
            "Cannot open a session. The node responded: {}",
            String::from_utf8_lossy(&body)
        );
        let opened: types::Session = serde_json::from_slice(&body)?;
        let id = opened.session.parse()?;
        Ok(Self { id, sequence: 1 })
    }

    pub(super) fn label(&self, request: &mut Request<Full<Bytes>>) {
        let headers = request.headers_mut();
        headers.insert("synod-session", self.id.clone());
        headers.insert("synod-sequence", self.sequence.into());
    }

    pub(super) async fn close(
        self,
        plan: &Plan,
        connection: &mut Connection,
    ) -> anyhow::Result<()> {
        let path = format!("/sessions/{}", self.id.to_str()?);
        let request = plan.request(Method::DELETE, &path, Full::default())?;
        // A session that stays open expires.
        let _ = answer(connection, request).await;
        Ok(())
    }
}
