//! The first leader dies before it writes its first entry.

use crate::virtual_time::in_virtual_time;
use crate::world::*;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use synod_log::{Fence, LogError, Mute, Transport, TransportError};
use synod_wire::Token;

/// The leader dies once the first vote for it is stored. That response is lost, and it sends nothing more.
struct Dying {
    post: Post,
    dead: Arc<AtomicBool>,
}

impl Transport for Dying {
    fn call(
        &self,
        to: Token,
        request: Vec<u8>,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, TransportError>> {
        let gone = || TransportError::new("the machine has stopped".to_owned());
        let dead = Arc::clone(&self.dead);
        if dead.load(Ordering::SeqCst) {
            return Box::pin(async move { Err(gone()) });
        }
        let engines = Arc::clone(&self.post.links);
        let call = self.post.call(to, request, deadline);
        Box::pin(async move {
            let answer = call.await?;
            let engine = engines.engines.lock().unwrap().get(&to.0).cloned();
            if engine.is_some_and(|engine| engine.status().raft_term > 0) {
                dead.store(true, Ordering::SeqCst);
            }
            if dead.load(Ordering::SeqCst) {
                return Err(gone());
            }
            Ok(answer)
        })
    }
}

#[test]
fn bootstrap_succeeds_after_the_first_leader_dies_with_a_vote() {
    in_virtual_time(async {
        let mut world = World::new().await;
        let dir = world.stop(3).await;
        let fence = Arc::new(Fence::new(Token(3)));
        fence.update(|s| s.mute = Mute::Unmuted);
        let dead = Arc::new(AtomicBool::new(false));
        let post = Post {
            from: 3,
            links: Arc::clone(&world.links),
        };
        let dying = Arc::new(Dying {
            post,
            dead: Arc::clone(&dead),
        });
        let engine = World::open(settings(3, dir.path()), Arc::clone(&fence), dying);
        let engine = engine.await.unwrap();
        world
            .links
            .engines
            .lock()
            .unwrap()
            .insert(3, engine.clone());
        world.nodes.insert(3, Node { dir, fence, engine });

        let all = [Token(1), Token(2), Token(3)];
        world.name(3);
        // Only the elected node may bootstrap the log.
        let other = world.engine(1).bootstrap(&all).await;
        assert_eq!(other, Err(LogError::NotLeading));
        world.engine(3).bootstrap(&all).await.unwrap();
        let seeker = world.engine(3).clone();
        let seek = async {
            while !dead.load(Ordering::SeqCst) {
                seeker.campaign().await.unwrap();
                tokio::time::sleep(Duration::from_millis(25)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, seek).await.unwrap();
        let disk = world.stop(3).await;
        let voted = [1, 2].map(|token| world.engine(token).status());
        assert!(
            voted
                .iter()
                .any(|status| status.raft_term > 0 && !status.bootstrapped)
        );
        let voter = if voted[0].raft_term > 0 { 1 } else { 2 };

        // A node that has voted bootstraps the log, and all nodes follow it, including the restarted one.
        world.name(voter);
        world.engine(voter).bootstrap(&all).await.unwrap();
        world.win().await;
        world.begin(&all).await;
        world.count(5).await;
        world.restart(3, disk).await;
        world.agree(5).await;
        world.end().await;
    });
}
