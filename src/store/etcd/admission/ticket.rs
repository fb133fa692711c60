//! What one call holds, from its arrival until its last byte has been sent.

use super::pool::{Caller, Class, Permit, Pool};
use super::{Admission, CALL_BYTES, Limit, STREAM_BYTES, STREAM_WINDOW_BYTES};
use crate::error::{Error, Result};
use crate::lock;
use crate::node::Connection;
use std::sync::{Arc, Mutex};
use tonic::Code;

pub(crate) struct Ticket {
    pub admission: Arc<Admission>,
    pub caller: Caller,
    pub(super) connection: Option<Arc<dyn Connection>>,
    held: Mutex<Held>,
}

#[derive(Default)]
struct Held {
    place: Option<Permit>,
    request: Option<Permit>,
    /// Reserved before a large read, and passed on to its response.
    response: Option<Permit>,
    has_written: bool,
    is_historical: bool,
    is_anonymous: bool,
}

impl Ticket {
    pub(crate) fn new(
        admission: Arc<Admission>,
        caller: Caller,
        connection: Option<Arc<dyn Connection>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            admission,
            caller,
            connection,
            held: Mutex::default(),
        })
    }

    fn try_take(&self, pool: &Pool, class: Class, amount: usize, limit: Limit) -> Result<Permit> {
        pool.try_take(self.caller, class, amount)
            .ok_or_else(|| self.admission.refuse(limit))
    }

    /// Exempts a call without a credential, which must not use up the share of clients that have one. The server has
    /// to bound such calls.
    pub(crate) fn mark_anonymous(&self) {
        lock(&self.held).is_anonymous = true;
    }

    pub(crate) fn admit_call(&self) -> Result<()> {
        let mut held = lock(&self.held);
        if !held.is_anonymous {
            held.place = Some(self.try_take(
                &self.admission.calls,
                Class::Small,
                CALL_BYTES,
                Limit::Calls,
            )?);
        }
        Ok(())
    }

    /// Moves the call and its request to the memory for streams, so that it cannot hold up short calls.
    pub(crate) fn admit_stream(&self) -> Result<()> {
        let mut held = lock(&self.held);
        if held.is_anonymous {
            return Ok(());
        }
        let places = 1 + held
            .request
            .take()
            .map_or(0, |it| it.amount() / STREAM_BYTES);
        held.place = None;
        held.place = Some(self.try_take(
            &self.admission.streams,
            Class::Small,
            places,
            Limit::Streams,
        )?);
        Ok(())
    }

    /// A lease must survive too many watches as well as too many writes, so it may use the memory of either.
    pub(crate) fn admit_keep_alive(&self) -> Result<()> {
        let place = match self
            .admission
            .streams
            .try_take(self.caller, Class::Small, 1)
        {
            Some(place) => place,
            None => self.try_take(
                &self.admission.calls,
                Class::Bulk,
                STREAM_BYTES,
                Limit::Streams,
            )?,
        };
        lock(&self.held).place = Some(place);
        Ok(())
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.connection.as_ref().is_some_and(|it| it.is_encrypted())
    }

    pub(crate) async fn pace(&self) {
        if let Some(connection) = &self.connection {
            connection.pace().await;
        }
    }

    /// Takes `bytes` from a pool. The call keeps `waiting_bytes` in memory for as long as it has to wait.
    async fn take(&self, pool: &Pool, bytes: usize, waiting_bytes: usize) -> Result<Permit> {
        if let Some(permit) = pool.try_take(self.caller, Class::of(bytes), bytes) {
            return Ok(permit);
        }
        let waiting = async {
            let _waiting = self.try_take(
                &self.admission.calls,
                Class::Bulk,
                waiting_bytes,
                Limit::Calls,
            )?;
            std::future::pending().await
        };
        tokio::select! {
            biased;
            permit = pool.take(self.caller, Class::of(bytes), bytes) => Ok(permit),
            refused = waiting => refused,
        }
    }

    /// Reserves a whole message at once, because requests that each held a part could deadlock. It is cancel-safe.
    pub(crate) async fn reserve_request(&self, bytes: usize) -> Result<()> {
        let received = bytes.min(STREAM_WINDOW_BYTES as usize);
        let memory = self
            .take(&self.admission.request_bytes, bytes, received)
            .await?;
        lock(&self.held).request = Some(memory);
        Ok(())
    }

    pub(crate) fn has_request(&self) -> bool {
        lock(&self.held).request.is_some()
    }

    pub(crate) fn is_request_wanted(&self) -> bool {
        lock(&self.held)
            .request
            .as_ref()
            .is_some_and(Permit::is_wanted)
    }

    pub(crate) fn release_request(&self) {
        lock(&self.held).request = None;
    }

    /// Records that the call's result may be a copy from the leader, which shares nothing with this node's store.
    pub(crate) fn mark_written(&self) {
        lock(&self.held).has_written = true;
    }

    pub(crate) fn has_written(&self) -> bool {
        lock(&self.held).has_written
    }

    /// Records that the call's result may hold old versions, which any compaction can free.
    pub(crate) fn mark_historical(&self) {
        lock(&self.held).is_historical = true;
    }

    pub(super) fn is_historical(&self) -> bool {
        lock(&self.held).is_historical
    }

    /// Reserves memory for a result before it is read.
    pub(crate) async fn reserve_result(&self, bytes: usize) -> Result<()> {
        if bytes > self.admission.memory_bytes() / self.caller.map_or(1, |_| 8) {
            return Err(self.admission.refuse(Limit::ResponseSize));
        }
        lock(&self.held).response = None;
        let memory = self.take(&self.admission.response_bytes, bytes, 0).await?;
        lock(&self.held).response = Some(memory);
        Ok(())
    }

    pub(crate) fn take_reserved(&self) -> Option<Permit> {
        lock(&self.held).response.take()
    }

    /// The memory to send a result that takes `result_bytes` already.
    pub(crate) async fn reserve_response(
        &self,
        bytes: usize,
        result_bytes: usize,
    ) -> Result<Permit> {
        let memory = self
            .take(&self.admission.response_bytes, bytes, result_bytes)
            .await;
        // The response may belong to a write, so the code must not say that the request was refused.
        memory.map_err(|why| Error {
            code: Code::Unavailable,
            ..why
        })
    }
}
