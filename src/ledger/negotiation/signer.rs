//! Numbers and signs this node's messages, and records them as delivered here. The caller sends them.

use super::{BACKOFF_FACTOR, Context, trades::Sent};
use crate::settlement::{Settlement, Signed};
use crate::{OFFER_TTL_MAX_MS, broadcast::Envelope};
use synod_wire::trade::{Answer, Reply};
use synod_wire::{Clock, Offer, signed::FrameSigner};

#[derive(Default)]
pub(super) struct Signer {
    /// The lowest sequence that no trade id of this session has had.
    next_id: u64,
}

impl Signer {
    /// Gives the offers their ids and their expiry, and signs them. `None` if the clock is full.
    pub(super) fn offers(&mut self, cx: &mut Context, offers: &mut [Offer]) -> Option<Outgoing> {
        let clock = cx.broadcast.queue.next_clock()?;
        let (cluster, key) = (cx.local.me.cluster, &cx.local.me.session);
        let (tick, batches) = (clock.tick(cx.me), cx.sends_batches());
        // A batch takes one message number and many ids, so ids run ahead of message numbers.
        let first = tick.sequence.max(if batches { self.next_id } else { 0 });
        self.next_id = first + offers.len() as u64;
        let ttl = cx.local.settings.offer_ttl_ms.min(OFFER_TTL_MAX_MS);
        let expires_ms = cx.log_now().saturating_add(ttl);
        for (offer, sequence) in offers.iter_mut().zip(first..) {
            (offer.id.sequence, offer.expires_ms) = (sequence, expires_ms);
        }
        let (signed, frame) = if batches {
            let sealed = frame_signer(cx).sign_offers(key, clock.clone(), offers);
            let sealed = sealed.expect("a draft holds valid offers, within the limits of a batch");
            (sealed.batch().clone().into(), sealed.bytes().to_vec())
        } else {
            let single = Settlement {
                offer: offers[0],
                offered: offers[0].sign(cluster, key),
                answer: None,
            };
            let frame = frame_signer(cx).sign(key, None, &single.message(clock.clone()));
            (Signed::from(single), frame)
        };
        let statement = signed.offer_signature(cluster);
        cx.accounts.signatures.trust(statement, key.public());
        let again_ms = cx.local.settings.resend_ms;
        Some(record(cx, &clock, signed, frame, again_ms))
    }

    /// Signs replies to offers. `None` if there are none, or if the clock is full.
    pub(super) fn answers(
        &self,
        cx: &mut Context,
        to: &Signed,
        replies: &Replies,
    ) -> Option<Outgoing> {
        let (_, reply) = *replies.first()?;
        let clock = cx.broadcast.queue.next_clock()?;
        let (cluster, key) = (cx.local.me.cluster, &cx.local.me.session);
        let (signed, frame) = match to {
            Signed::Single(single) => {
                let incarnation = cx.local.me.incarnation;
                let answer = Answer::sign(cluster, key, &single.offer, incarnation, reply);
                let answer = Some(answer);
                let single = Settlement { answer, ..**single };
                let frame = frame_signer(cx).sign(key, None, &single.message(clock.clone()));
                (Signed::from(single), frame)
            }
            Signed::Batch(batch) => {
                let mut all = vec![None; batch.offers().len()];
                for (place, reply) in replies {
                    all[*place] = Some(*reply);
                }
                let sealed = frame_signer(cx).sign_answers(key, clock.clone(), batch, all);
                let sealed = sealed.expect("there is a reply, and all are this node's");
                (sealed.batch().clone().into(), sealed.bytes().to_vec())
            }
        };
        let statement = signed.answer_signature(cluster)?;
        cx.accounts.signatures.trust(statement, key.public());
        // Copies of an answer are less urgent than those of an offer.
        let again_ms = cx.local.settings.resend_ms.saturating_mul(BACKOFF_FACTOR);
        Some(record(cx, &clock, signed, frame, again_ms))
    }
}

/// Each reply, with the position of its offer.
pub(super) type Replies = [(usize, Reply)];
type Outgoing = (Envelope<Signed>, Sent);

/// A causal message is numbered by its clock, so the sealer needs no state.
fn frame_signer(cx: &Context) -> FrameSigner {
    FrameSigner::new(cx.local.me.cluster, cx.me, cx.local.me.incarnation)
}

/// Records a new message of this node as delivered, and schedules its first copy.
fn record(cx: &mut Context, clock: &Clock, body: Signed, frame: Vec<u8>, wait_ms: u64) -> Outgoing {
    cx.broadcast.queue.sent(clock, &frame);
    let (from, tick) = (cx.me, clock.tick(cx.me));
    let sent = Sent {
        frame,
        sent_at: cx.now,
        due: cx.now.saturating_add(wait_ms),
        copies: 0,
    };
    (Envelope { from, tick, body }, sent)
}
