//! Gives a handler access to a replicated state machine, and turns the log's errors into responses.

use crate::http::backend::{Backend, Shared};
use crate::http::node::{Node, NodeBackend, RETRY_AFTER_S, read_failure};
use crate::http::request::not_now;
use crate::observe::levels::check_required;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use std::sync::Arc;
use synod_api::errors::{NOT_FRESH, OUTCOME_UNKNOWN};
use synod_api::problem::Problem;
use synod_log::{Handle, ProposeError, StateMachine, StateRef};

/// An extractor for the state machine `M`, which the node must run. It responds with 503 until the log is open.
pub struct Replicated<M: StateMachine> {
    node: Arc<NodeBackend>,
    handle: Handle<M>,
}

impl<M: StateMachine> FromRequestParts<Shared> for Replicated<M> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, backend: &Shared) -> Result<Self, Problem> {
        let Node(node) = Node::from_request_parts(parts, backend).await?;
        let handle = node.replica().map(|replica| replica.handle());
        let handle = handle.ok_or_else(|| not_now("this node is starting", RETRY_AFTER_S))?;
        Ok(Self { node, handle })
    }
}

impl<M: StateMachine> Replicated<M> {
    /// Replicates a command from any node. The error is 503 if nothing was written, and 504 if the outcome is unknown.
    pub async fn submit(&self, command: M::Command) -> Result<M::Response, Problem> {
        check_required(self.handle.feature_level()).map_err(|why| not_now(why, RETRY_AFTER_S))?;
        self.handle.submit(command).await.map_err(|why| match why {
            ProposeError::Unknown { .. } => Problem::of(&OUTCOME_UNKNOWN).detail(why.to_string()),
            ProposeError::NotLeader { .. } | ProposeError::Unavailable { .. } => {
                not_now(why.to_string(), RETRY_AFTER_S)
            }
        })
    }

    /// A linearizable read on any node. The error is 503.
    pub async fn read<R>(&self, look: impl FnOnce(&StateRef<M>) -> R) -> Result<R, Problem> {
        let readable = self.node.readable();
        readable.map_err(|why| not_now(why, RETRY_AFTER_S))?;
        self.handle.read(look).await.map_err(|why| {
            Problem::of(&NOT_FRESH)
                .detail(read_failure(why))
                .retry_after(RETRY_AFTER_S)
        })
    }
}
