//! Lets the holder name its standbys. Each keeps its name in a leased key under `standbys/`. The names are only shown, so
//! every failure is ignored.

use crate::copy::session::Session;
use crate::copy::{own_name, plain_name};
use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;
use synod_api::types::CopyState;
use synod_client::{EtcdError, EtcdMethod};
use synod_etcd::pb;
use tokio::time::{sleep, timeout};

const INTERVAL: Duration = Duration::from_secs(2);
const TTL: Duration = Duration::from_secs(10);
const STANDBYS_MAX: usize = 8;

pub(super) struct Standbys<'a> {
    session: &'a Session,
    publishes: bool,
    lease: Cell<Option<i64>>,
}

impl<'a> Standbys<'a> {
    pub(super) fn new(session: &'a Session, publishes: bool) -> Self {
        Self {
            session,
            publishes,
            lease: Cell::new(None),
        }
    }

    /// Announces this copy while it is a standby.
    pub(super) async fn announce(&self) -> Infallible {
        loop {
            if self.publishes && self.session.status.state() == CopyState::Standby {
                let _ = timeout(TTL, self.renew()).await;
            }
            sleep(INTERVAL).await;
        }
    }

    /// Withdraws this copy's name, and keeps the list of the others up to date.
    pub(super) async fn watch(&self) -> Infallible {
        self.withdraw().await;
        loop {
            if self.publishes
                && let Ok(Ok(names)) = timeout(TTL, self.list()).await
            {
                self.session.status.set_standbys(names);
            }
            sleep(INTERVAL).await;
        }
    }

    pub(super) async fn withdraw(&self) {
        if let Some(id) = self.lease.take() {
            self.session.revoke(id).await;
        }
    }

    async fn renew(&self) -> Result<(), EtcdError> {
        let session = self.session;
        if let Some(id) = self.lease.get()
            && session.renew(id).await?
        {
            return Ok(());
        }
        let id = session.grant(TTL).await?;
        let request = pb::PutRequest {
            key: session.key(&format!("standbys/{id:016x}")),
            value: own_name().into(),
            lease: id,
            ..Default::default()
        };
        let _: pb::PutResponse = session.call_once(EtcdMethod::Put, &request).await?;
        self.lease.set(Some(id));
        Ok(())
    }

    async fn list(&self) -> Result<Vec<String>, EtcdError> {
        let request = pb::RangeRequest {
            key: self.session.key("standbys/"),
            range_end: self.session.key("standbys0"),
            limit: STANDBYS_MAX as i64,
            ..Default::default()
        };
        let found: pb::RangeResponse = self.session.call_once(EtcdMethod::Range, &request).await?;
        let keys = found.kvs.iter().take(STANDBYS_MAX);
        Ok(keys.map(|it| plain_name(&it.value)).collect())
    }
}
