//! Released items whose signatures name `synod_counter::Engine`.

use crate::config::Config;
use crate::identity::boot::Identity;
use crate::peers::raft_transport::{self, Inbox};
use crate::run::{Extension, NodeError, serve};
use futures_util::future::BoxFuture;
use std::sync::Arc;
use synod_counter::Engine;
use synod_log::Log;
use synod_net::links::{LinkPeer, LinkService};
use tokio::sync::{mpsc, watch};

pub struct Inside {
    pub engine: Engine,
    pub identity: Arc<Identity>,
}

/// Runs a node, and calls `inside` as soon as its log is open. Tests use it to play a compromised leader.
pub async fn run_around(
    config: Config,
    stop: watch::Receiver<bool>,
    inside: impl FnOnce(Inside) + Send + 'static,
) -> Result<(), NodeError> {
    serve(
        config.into(),
        Extension::default(),
        stop,
        |replica, identity| {
            let engine = replica.into();
            inside(Inside { engine, identity });
        },
    )
    .await
}

pub struct Service {
    pub engine: Engine,
    pub frames: Inbox,
    pub refused: mpsc::Sender<LinkPeer>,
}

impl LinkService for Service {
    fn answer(&self, from: LinkPeer, request: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        raft_transport::serve(Log::clone(&self.engine), from, request)
    }

    fn frame(&self, from: LinkPeer, bytes: Vec<u8>) {
        self.frames.put(self.frames.clock.now_ms(), from, bytes);
    }

    fn refused(&self, peer: LinkPeer) {
        let _ = self.refused.try_send(peer);
    }
}
