//! Registers again after an expiry, and restores the seats that an election has taken from expired members.

use super::{Driver, POLL_MS};
use crate::replica::Replica;
use crate::scheduler::{now_ms, sleep_ms, spawn};
use std::rc::Rc;
use std::sync::Arc;
use synod_cluster::{Ended, must_reregister, seats_due};
use synod_log::runtime::simulated::Host as _;
use synod_wire::SessionKey;

impl Driver {
    pub(super) fn stay_registered(&mut self) -> Result<(), Ended> {
        let (world, process) = (self.world.clone(), self.replica.process.clone());
        let (view, token) = (world.chain.view(), self.replica.peer.token);
        if let Some(own) = view.member(token)
            && let Some(key) = self.next_session.take_if(|key| key.public() == own.session)
        {
            let nonce = *process.random_bytes().first_chunk().unwrap();
            self.cluster.reregistered(key.clone(), nonce, &view)?;
            let mut replica = Replica::clone(&self.replica);
            replica.peer.incarnation = own.incarnation;
            *replica.links.0.lock().unwrap() = replica.peer;
            replica
                .store
                .replace_keys(key.clone(), &process.random_bytes());
            (self.replica, self.session, self.last_frame) = (Rc::new(replica), key, None);
            world.add(self.replica.clone());
        }
        if self.next_session.is_none()
            && must_reregister(&view, token, self.session.public(), view.block.time)
        {
            let key = Arc::new(SessionKey::from_bytes(&process.random_bytes()).unwrap());
            self.next_session = Some(key.clone());
            // A transaction outlives its sender.
            spawn(async move {
                while world.chain.withheld.borrow().contains(&token) {
                    sleep_ms(POLL_MS).await;
                }
                world
                    .chain
                    .mine()
                    .await
                    .register(now_ms(), token, key.public());
            });
        }
        Ok(())
    }

    pub(super) fn seat_voters(&self) {
        let due = seats_due(&self.view, |_| self.accepts_writes(), None);
        if let Some(&token) = due.first() {
            let (world, me) = (self.world.clone(), self.replica.peer);
            self.background("seat", async move {
                world
                    .chain
                    .mine()
                    .await
                    .seat(now_ms(), me.token, me.incarnation, token);
            });
        }
    }
}
