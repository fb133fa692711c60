//! The leases and keys of the application's namespace, as etcd treats them.

use bytes::Bytes;
use std::collections::BTreeMap;
use synod_volume::failover::*;

pub(super) const TTL_MS: u64 = 5_000;

#[derive(Default)]
pub(super) struct Store {
    /// When each lease ends, and the process that has asked for it.
    leases: BTreeMap<LeaseId, (u64, u64)>,
    revision: i64,
    holder: HolderKey,
    challenge: Option<Response>,
    response: Option<Response>,
    /// The quota has no room until this time.
    pub full_until_ms: u64,
}

impl Store {
    pub(super) fn expire(&mut self, now_ms: u64) {
        self.leases.retain(|_, (until_ms, _)| now_ms < *until_ms);
        if (self.holder.lease).is_some_and(|it| !self.leases.contains_key(&it)) {
            self.holder = HolderKey::default();
        }
        for key in [&mut self.challenge, &mut self.response] {
            key.take_if(|it| !self.leases.contains_key(&it.lease));
        }
    }

    /// The process whose lease has the key `holder`.
    pub(super) fn holder(&self) -> Option<u64> {
        Some(self.leases[&self.holder.lease?].1)
    }

    /// Carries out a request, and returns its answer.
    pub(super) fn apply(
        &mut self,
        now_ms: u64,
        process: u64,
        sent_ms: u64,
        request: Effect,
    ) -> Option<Event> {
        let answer = match request {
            Effect::Look(lease) => {
                let lease = lease.and_then(|it| self.leases.get_mut(&it));
                Event::Looked(Ok(Look {
                    sent_ms,
                    is_renewed: lease.map(|it| it.0 = now_ms + TTL_MS).is_some(),
                    key: self.holder,
                }))
            }
            Effect::Take { revision, .. } => {
                let lease = self.grant(now_ms, process);
                let attempt = match lease {
                    None => Attempt::NoRoom,
                    Some(_) if self.holder.revision != revision => Attempt::Lost,
                    Some(lease) => {
                        self.attach(lease);
                        Attempt::Won
                    }
                };
                Event::Took(lease, Ok(attempt))
            }
            Effect::Grant => Event::Granted(self.grant(now_ms, process)),
            Effect::WriteChallenge(value, lease) => {
                let key = self.key(value, lease).map(|it| self.challenge = Some(it));
                Event::ChallengeWritten(key.is_some())
            }
            Effect::WriteResponse(value, lease) => {
                let key = self.key(value, lease).map(|it| self.response = Some(it));
                Event::ResponseWritten(key.is_some())
            }
            Effect::ReadChallenge => {
                Event::ChallengeRead(self.challenge.clone().map(|it| it.challenge))
            }
            Effect::ReadResponse => Event::ResponseRead(self.response.clone()),
            Effect::DeleteChallenge => {
                self.challenge = None;
                Event::ChallengeDeleted
            }
            Effect::Pass { from, to } => {
                if self.holder.lease == Some(from) && self.leases.contains_key(&to) {
                    self.attach(to);
                }
                return None;
            }
            Effect::Revoke(lease) => {
                self.leases.remove(&lease);
                self.expire(now_ms);
                return None;
            }
            other => panic!("{other:?} is no request"),
        };
        Some(answer)
    }

    fn grant(&mut self, now_ms: u64, process: u64) -> Option<LeaseId> {
        (now_ms >= self.full_until_ms).then(|| {
            self.revision += 1;
            let lease = LeaseId(self.revision);
            self.leases.insert(lease, (now_ms + TTL_MS, process));
            lease
        })
    }

    fn attach(&mut self, lease: LeaseId) {
        self.revision += 1;
        self.holder = HolderKey {
            lease: Some(lease),
            revision: self.revision,
        };
    }

    fn key(&self, challenge: Bytes, lease: LeaseId) -> Option<Response> {
        (self.leases.contains_key(&lease)).then_some(Response { challenge, lease })
    }
}

/// The answer to a request that has failed, whether or not it took effect.
pub(super) fn failure(request: &Effect) -> Option<Event> {
    let fault = Fault {
        is_transient: true,
        why: "no answer".to_owned(),
    };
    Some(match request {
        Effect::Look(_) => Event::Looked(Err(fault)),
        Effect::Take { .. } => Event::Took(None, Err(fault)),
        Effect::Grant => Event::Granted(None),
        Effect::WriteChallenge(..) => Event::ChallengeWritten(false),
        Effect::WriteResponse(..) => Event::ResponseWritten(false),
        Effect::ReadChallenge => Event::ChallengeRead(None),
        Effect::ReadResponse => Event::ResponseRead(None),
        Effect::DeleteChallenge => Event::ChallengeDeleted,
        _ => return None,
    })
}
