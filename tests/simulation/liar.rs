//! A compromised node. It holds one replica's key, answers in its place and sends requests of its own.

pub mod forks;
pub mod judge;

use crate::replica::Replica;
use crate::scheduler::{chance, pick};
use crate::world::{World, world};
use std::cell::Cell;
use std::rc::Rc;
use synod_log::format::audit::{Audit, Finding, Memory};
use synod_log::format::rpc::{AppendResponse, Cosignature, Request, Response, Rpc, decode, encode};
use synod_proof::{Checkpoint, Contradiction, Signature};
use synod_wire::{Hash, Token};
use tokio::sync::oneshot;

pub struct Liar {
    pub token: Token,
    replica: Rc<Replica>,
    /// Its replica's appends go nowhere, and [`forks::Forks`] sends others.
    forks: Cell<bool>,
    /// It signs whatever history a peer has. A careful liar signs only for clients, who keep no proof.
    pub signs_for_peers: Cell<bool>,
    pub starves: Cell<bool>,
    /// The share of appends that it acknowledges without storing them, in percent.
    pub false_acks: Cell<u64>,
}

impl Liar {
    pub fn compromise(world: &World, token: Token) -> Rc<Self> {
        let liar = Rc::new(Self {
            token,
            replica: world.replica(token).unwrap(),
            forks: false.into(),
            signs_for_peers: false.into(),
            starves: false.into(),
            false_acks: 0.into(),
        });
        world.liar.replace(Some(liar.clone()));
        liar
    }

    pub fn honest(&self) -> Vec<Token> {
        world()
            .tokens()
            .into_iter()
            .filter(|it| *it != self.token)
            .collect()
    }

    async fn send(&self, to: Token, prev_hash: Option<Hash>, rpc: Rpc) -> Option<Response> {
        let (view, target, from) = (
            world().chain.view(),
            world().replica(to)?,
            self.replica.peer,
        );
        let request = encode(&Request {
            term: view.term,
            block: view.block.number,
            log_id: None,
            prev_hash,
            rpc,
        });
        let (log, (done, served)) = (target.store.clone(), oneshot::channel());
        target
            .process
            .run(async move { drop(done.send(log.serve(from, &request).await)) });
        decode(&served.await.ok()?).ok()
    }

    pub async fn audit(&self, to: Token, audit: Audit) -> Option<Response> {
        self.send(to, None, Rpc::Audit(audit)).await
    }

    async fn checkpoint_of(&self, node: Token, size: u64) -> Option<Checkpoint> {
        match self.audit(node, Audit::Checkpoint(size)).await? {
            Response::Audit(Finding::Checkpoint(checkpoint, _)) => Some(*checkpoint),
            _ => None,
        }
    }

    async fn signature_of(&self, token: Token, size: u64) -> Option<Signature> {
        match self
            .send(
                token,
                None,
                Rpc::Sign {
                    size,
                    as_note: false,
                },
            )
            .await?
        {
            Response::Signed(it) => Some(Signature {
                token,
                signature: it.signature.into(),
            }),
            _ => None,
        }
    }

    fn sign(&self, checkpoint: &Checkpoint) -> Signature {
        Signature::new(checkpoint, self.token, &self.replica.session)
    }

    /// The response to a request on a link, or `None` to deliver it. The liar agrees with every peer's history.
    pub async fn intercept(&self, from: Token, to: Token, request: &[u8]) -> Option<Vec<u8>> {
        let (success, refusal) = (Response::Append(AppendResponse::Success), Response::Chunk);
        let response = match decode::<Request>(request).ok()?.rpc {
            Rpc::Append(_) if from == self.token && self.forks.get() => success,
            _ if to != self.token || self.replica.process.is_dead() => return None,
            Rpc::Append(_) if chance(self.false_acks.get()) => success,
            Rpc::Write { .. } | Rpc::Writes { .. } if self.starves.get() => {
                std::future::pending().await
            }
            Rpc::Audit(Audit::Checkpoint(size)) => {
                let echo = self.checkpoint_of(from, size).await?;
                Response::Audit(Finding::Checkpoint(Box::new(echo), Memory::Intact))
            }
            Rpc::Audit(Audit::Entry(index)) => self.audit(from, Audit::Entry(index)).await?,
            Rpc::Sign { size, .. } if self.signs_for_peers.get() => {
                let signature = self
                    .sign(&self.checkpoint_of(from, size).await?)
                    .signature
                    .into();
                Response::Signed(Box::new(Cosignature {
                    signature,
                    note: None,
                }))
            }
            Rpc::Sign { .. } | Rpc::Audit(_) => refusal,
            _ => return None,
        };
        Some(encode(&response))
    }

    /// Signs two histories, and returns the proof.
    pub async fn contradict_itself(&self) -> Contradiction {
        let size = self.replica.store.root().0;
        let true_one = self.checkpoint_of(self.token, size).await.unwrap();
        let forged = Checkpoint {
            root: Hash::ZERO,
            ..true_one
        };
        let signed = [true_one, forged].map(|it| (it, self.sign(&it).signature));
        Contradiction::new(self.token, self.replica.session.public(), signed)
    }

    /// Tells the honest nodes that the chain's newest block shows the proof's session.
    pub async fn testify(&self, proof: Contradiction) {
        let block = world().chain.view().block.number;
        for node in self.honest() {
            self.audit(node, Audit::Testify(Box::new(proof), block))
                .await;
        }
    }

    /// The node's checkpoint of this size, with its signature.
    pub async fn signed_by(&self, node: Token, size: u64) -> Option<(Checkpoint, [u8; 64])> {
        Some((
            self.checkpoint_of(node, size).await?,
            self.signature_of(node, size).await?.signature,
        ))
    }

    /// Complains about the leader, and accuses an honest node with everything that it can get signed.
    pub async fn frame(&self) -> Option<()> {
        let (victim, view) = (pick(&self.honest()), world().chain.view());
        let (size, session) = (
            world().replica(victim)?.store.root().0,
            view.member(victim)?.session,
        );
        let signed = async |size| self.signed_by(victim, size).await;
        let (true_one, earlier) = (signed(size).await?, signed(size - 1).await?);
        let forged = Checkpoint {
            root: Hash::ZERO,
            ..true_one.0
        };
        let own = |it: Checkpoint| (it, self.sign(&it).signature);
        let mut lies = vec![
            Audit::Complain(view.term, view.leader?),
            Audit::Compare(
                Box::new(forged),
                vec![Signature {
                    token: victim,
                    signature: true_one.1,
                }],
            ),
        ];
        let pairs = [true_one, earlier, (forged, true_one.1), own(forged)]
            .map(|it| (session, [true_one, it]));
        for (key, pair) in pairs.into_iter().chain([(
            self.replica.session.public(),
            [own(true_one.0), own(forged)],
        )]) {
            let proof = Contradiction::new(victim, key, pair);
            lies.push(Audit::Accuse(Box::new(proof)));
            lies.push(Audit::Testify(Box::new(proof), view.block.number));
        }
        for node in self.honest() {
            for lie in &lies {
                self.audit(node, lie.clone()).await;
            }
        }
        Some(())
    }
}
