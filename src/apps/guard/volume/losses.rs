//! Asks the owner whether reads of unreadable packs may fail. Without that approval they wait.

use super::context::Context;
use crate::approval::{self, LOST_PACKS_MAX, Request};
use std::collections::{BTreeSet, VecDeque};
use synod_client::{Address, Hash};
use synod_mount::Served;
use synod_volume::{Access, Error, PackId};

/// How many earlier lines stay valid. Reads may find further packs while the owner signs.
const OFFERS_MAX: usize = 64;
const REPAIR: &str = "Repair the bucket, or get the packs back from its versions or its backup. The reads then go on.";
const EXPORT: &str = "If the packs are lost for good, save what is readable with --export, and --import that under a \
    new --counter. Without --owner, nobody can allow these reads to fail.";
const APPROVED: &str =
    "The application owner has accepted the loss. The reads fail once a snapshot has been kept.";

/// A line that guard has shown.
struct Offer {
    packs: BTreeSet<PackId>,
    digest: [u8; 32],
    line: String,
}

pub(super) struct Losses<'a> {
    context: &'a Context,
    served: &'a Served,
    /// Oldest first.
    offers: VecDeque<Offer>,
    /// The packs that reads still wait for, although their loss has been approved.
    approved: BTreeSet<PackId>,
}

impl<'a> Losses<'a> {
    pub(super) fn new(context: &'a Context, served: &'a Served) -> Self {
        Self {
            context,
            served,
            offers: VecDeque::new(),
            approved: BTreeSet::new(),
        }
    }

    /// Applies an approval if one has arrived, and returns what the operator can do about the `awaited` packs. The line
    /// also covers those that the scrub has found `lost`, so that the owner need not sign for each in turn.
    pub(super) fn step(
        &mut self,
        awaited: &BTreeSet<PackId>,
        lost: &BTreeSet<PackId>,
    ) -> Result<Option<String>, Error> {
        self.approved.retain(|it| awaited.contains(it));
        if awaited.is_empty() {
            return Ok(None);
        }
        let Some(owner) = self.context.signer.owner else {
            return Ok(Some(format!("{REPAIR}\n{EXPORT}")));
        };
        self.served.with(|volume| {
            self.offers
                .retain(|it| volume.loss_digest(&it.packs) == it.digest)
        });
        self.apply_approval(owner);
        let packs: BTreeSet<_> = self.served.with(|volume| {
            let all = awaited.iter().chain(lost.difference(awaited)).copied();
            let open =
                all.filter(|it| !self.approved.contains(it) && !volume.is_loss_accepted(*it));
            open.take(LOST_PACKS_MAX).collect()
        });
        if packs.is_disjoint(awaited) {
            return Ok(Some(APPROVED.to_owned()));
        }
        let line = self.offer(packs)?;
        Ok(Some(format!(
            "{REPAIR}\nIf the packs are lost for good, restore a snapshot, or let the reads fail with EIO. A program \
             may then discard more data, so guard first keeps a snapshot. To allow that, the owner {owner} signs this \
             line:\n  {line}\nSign with synod guard approve 'LINE' --keystore FILE. Send the signature to POST \
             /approval at --health, or put it into --approval-file."
        )))
    }

    fn apply_approval(&mut self, owner: Address) {
        if self.offers.is_empty() {
            return;
        }
        for signature in self.context.signatures() {
            let is_signed = |it: &Offer| approval::verify(&signature, &it.line, owner).is_ok();
            let index = self.offers.iter().position(is_signed);
            if let Some(Offer { packs, line, .. }) = index.and_then(|it| self.offers.remove(it)) {
                tracing::info!("the application owner has approved this:\n  {line}");
                self.approved.extend(&packs);
                return self.served.with(|it| it.accept_loss(packs));
            }
            self.context.announce(
                "a given signature does not approve this loss, and is ignored".to_owned(),
            );
        }
    }

    /// Returns the line that accepts the loss of these packs.
    fn offer(&mut self, packs: BTreeSet<PackId>) -> Result<String, Error> {
        if let Some(offer) = self.offers.iter().find(|it| it.packs == packs) {
            return Ok(offer.line.clone());
        }
        let Context {
            signer,
            session,
            nodes,
            ports,
            ..
        } = self.context;
        let digest = self.served.with(|it| it.loss_digest(&packs));
        let request = Request {
            chain_id: signer.chain_id,
            contract: signer.contract,
            app: session.client.app().unwrap_or_default(),
            counter: &session.counter,
            value: None,
            history: nodes.signed_history(ports.cluster.read()?.history),
            digest: Hash(digest),
        };
        let line = request.message_for_loss(&packs);
        if self.offers.len() == OFFERS_MAX {
            self.offers.pop_front();
        }
        self.offers.push_back(Offer {
            packs,
            digest,
            line: line.clone(),
        });
        Ok(line)
    }
}
