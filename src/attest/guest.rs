//! What runs in the guest: the event log against the registers, and the identity that it proves against our lists.
//!
//! Rule: identity counts as far as the log replays to the quote's RTMR3; a list that is empty allows nothing.

use crate::bench::{Bench, Ground, Line, one_of, printable};
use crate::config_id::{self, Launch};
use crate::dcap::Td;
use crate::event_log::{self, Identity, Register, Rtmr3};
use crate::image::Pinned;
use crate::policy::Policy;
use crate::verdict::{Evidence, Expected};
use sha2::{Digest, Sha256};

const PART: &str = "guest";
/// Longest compose text.
pub(crate) const COMPOSE_MAX: usize = 1024 * 1024;

/// What the guest is, and on what ground.
pub(crate) struct Guest {
    pub(crate) ground: Ground,
    pub(crate) identity: Identity,
}

/// `None` if the log names nobody.
pub(crate) fn judge(
    bench: &mut Bench,
    ground: Ground,
    td: &Td,
    pinned: Pinned,
    evidence: &Evidence<'_>,
    expected: &Expected,
    policy: &Policy,
) -> Option<Guest> {
    let identity = log(bench, ground, td, pinned, evidence.event_log);
    let Some((ground, identity, rtmr3)) = identity else {
        for name in [
            "compose text",
            "compose hash",
            "MRCONFIGID",
            "app id",
            "instance id",
            "key provider",
        ] {
            bench.unreached(Line::new(PART, name, "as in the event log", "unknown"));
        }
        return None;
    };
    compose(bench, ground, &identity, evidence, policy);
    let stated = evidence.statement.map(|s| s.binding.instance_id);
    let expected_instance = stated.or(expected.instance_id);
    let launch = Launch {
        identity: &identity,
        events: rtmr3.system_events(),
        expected_instance,
    };
    config_id::judge(bench, ground, &td.mr_config_id, &launch, policy);

    let app = hex::encode(identity.app_id);
    let allowed = policy.app_ids.contains(&identity.app_id);
    let list = one_of(policy.app_ids.iter().map(hex::encode));
    bench.judge(ground, Line::new(PART, "app id", list, app), allowed);
    instance(bench, ground, &identity, expected_instance);

    let list = policy.key_providers.iter().map(|name| printable(name));
    let line = Line::new(
        PART,
        "key provider",
        one_of(list),
        printable(&identity.key_provider),
    );
    let allowed = policy.key_providers.contains(&identity.key_provider);
    bench.judge(ground, line, allowed);
    Some(Guest { ground, identity })
}

fn log(
    bench: &mut Bench,
    ground: Ground,
    td: &Td,
    pinned: Pinned,
    json: &str,
) -> Option<(Ground, Identity, Rtmr3)> {
    let expected = "correct digests, and each identity event once before system-ready";
    let replay = match event_log::replay(json) {
        Ok(replay) => replay,
        Err(refused) => {
            let line = Line::new(PART, "event log", expected, refused.to_string());
            bench.judge_as(Ground::Proven, line, false, refused.into());
            return None;
        }
    };
    let [rtmr0, rtmr1, rtmr2, rtmr3] = &td.rtmr;
    let line = Line::new(
        PART,
        "RTMR3",
        hex::encode(rtmr3),
        hex::encode(replay.rtmr3.digest),
    );
    let replays = bench.equal(ground, line);
    let [boot0, boot1, boot2] = &replay.boot;
    for (name, register, logged, pinned) in [
        ("RTMR0", rtmr0, boot0, pinned.rtmr0),
        ("RTMR1", rtmr1, boot1, pinned.image),
        ("RTMR2", rtmr2, boot2, pinned.image),
    ] {
        boot(bench, ground, name, register, logged, pinned);
    }
    let ground = ground.and(replays);
    let identity = replay.rtmr3.identity();
    let found = match &identity {
        Ok(_) => format!("{} runtime events", replay.rtmr3.events.len()),
        Err(refused) => refused.to_string(),
    };
    let line = Line::new(PART, "event log", expected, found);
    match identity {
        Ok(identity) => {
            bench.judge(ground, line, true);
            Some((ground, identity, replay.rtmr3))
        }
        Err(refused) => {
            bench.judge_as(Ground::Proven, line, false, refused.into());
            None
        }
    }
}

/// A register of firmware and kernel. A log without its events says nothing: then its value has to be known otherwise.
fn boot(
    bench: &mut Bench,
    ground: Ground,
    name: &'static str,
    register: &[u8; 48],
    logged: &Register,
    pinned: bool,
) {
    let wanted = hex::encode(register);
    if logged.events == 0 && *register != [0; 48] {
        let found = "no events for this register in the log";
        if pinned {
            let found = format!("{found}; the policy pins its value");
            bench.open(Line::new(PART, name, wanted, found));
        } else {
            let found = format!("{found}, and the policy does not pin its value");
            bench.judge(ground, Line::new(PART, name, wanted, found), false);
        }
        return;
    }
    let line = Line::new(PART, name, wanted, hex::encode(logged.digest));
    bench.equal(ground, line);
}

fn compose(
    bench: &mut Bench,
    ground: Ground,
    identity: &Identity,
    evidence: &Evidence<'_>,
    policy: &Policy,
) {
    let measured = hex::encode(identity.compose_hash);
    match evidence.compose {
        None => bench.open(Line::new(
            PART,
            "compose text",
            &measured,
            "no compose file in the evidence",
        )),
        Some(text) => {
            let found = hex::encode(Sha256::digest(text));
            bench.equal(ground, Line::new(PART, "compose text", &measured, found));
        }
    }
    let allowed = policy.compose_hashes.contains(&identity.compose_hash);
    let list = one_of(policy.compose_hashes.iter().map(hex::encode));
    let line = Line::new(PART, "compose hash", list, measured);
    bench.judge(ground, line, allowed);
}

/// The instance that runs, against the one of the statement and the one that was enrolled.
fn instance(bench: &mut Bench, ground: Ground, identity: &Identity, expected: Option<[u8; 20]>) {
    let found = identity
        .instance_id
        .map_or_else(|| "none".to_owned(), hex::encode);
    match expected {
        None => bench.open(Line::new(PART, "instance id", "nothing", found)),
        Some(wanted) => {
            let line = Line::new(PART, "instance id", hex::encode(wanted), found);
            bench.equal(ground, line);
        }
    }
}
