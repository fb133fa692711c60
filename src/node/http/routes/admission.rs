//! `GET /admission`: the compose and image hashes that the contract allows, and what each member runs.

use super::prelude::*;
use crate::lock;
use crate::peers::admission::monitor::Lists;
use std::collections::BTreeSet;
use synod_api::types::{Admission, AllowedHash, HashKind, HashState, MemberSoftware};
use synod_attest::contract::{HashAge, ListedHash, Software};

pub(super) async fn show(Node(node): Node) -> Json<Admission> {
    Json(node.admission(&node.member_list().members))
}

impl NodeBackend {
    pub(super) fn admission(&self, members: &[types::Member]) -> Admission {
        let mut admission = Admission::default();
        let mut running = BTreeSet::new();
        let registered = self.registered.get();
        for member in members {
            let token = Token(member.token_id);
            let software = if token == self.config.token {
                let own = self.attester.get().and_then(|it| it.boot_info());
                own.map(|boot| boot.software)
            } else {
                registered.and_then(|it| it.admissions.software(token))
            };
            running.extend(software.iter().flat_map(hashes));
            let mut shown = MemberSoftware::default();
            shown.token_id = member.token_id;
            shown.standing.clone_from(&member.evidence.standing);
            shown.compose_hash = software.map(|it| hex::encode(it.compose_hash));
            shown.image_hash = software.and_then(|it| it.image_hash).map(hex::encode);
            admission.members.push(shown);
        }
        let Some(allowed) = self.allowed_hashes.get() else {
            return admission;
        };
        let published = lock(&allowed.published).clone();
        admission.delay_s = Some(allowed.rule.delay_s);
        admission.error = published.error.map(str::to_owned);
        if let Some(lists) = published.lists {
            admission.kms_delay_s = lists.kms_delay.map(|it| it.delay_s);
            admission.block = Some(lists.block.number);
            admission.block_time = Some(lists.block.time);
            running.extend(lists.history.hashes());
            admission.hashes = running.iter().map(|it| describe(*it, &lists)).collect();
        }
        admission
    }
}

fn hashes(software: &Software) -> impl Iterator<Item = ListedHash> + use<> {
    let image = software.image_hash.map(ListedHash::Image);
    image
        .into_iter()
        .chain([ListedHash::Compose(software.compose_hash)])
}

fn describe(hash: ListedHash, lists: &Lists) -> AllowedHash {
    let is_accepted = || lists.accepted.iter().flat_map(hashes).any(|it| it == hash);
    let (state, times) = match lists.history.age(hash) {
        HashAge::Pending {
            added_at,
            effective_at,
        } => (HashState::Pending, Some((added_at, effective_at))),
        HashAge::Matured {
            added_at,
            effective_at,
        } => (HashState::Allowed, Some((added_at, effective_at))),
        HashAge::Old if is_accepted() => (HashState::Allowed, None),
        HashAge::Removed => (HashState::Removed, None),
        _ => (HashState::Unknown, None),
    };
    let mut shown = AllowedHash::default();
    (shown.kind, shown.hash) = match hash {
        ListedHash::Compose(hash) => (HashKind::Compose, hex::encode(hash)),
        ListedHash::Image(hash) => (HashKind::Image, hex::encode(hash)),
    };
    shown.state = state;
    (shown.added_at, shown.effective_at) = times.unzip();
    shown
}
