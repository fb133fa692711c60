//! Checks the event log against the registers, and the identity that it proves against the policy.
//!
//! The identity is proven only if the log replays to the quote's RTMR3. An empty allow list allows nothing.

use crate::checks::{Checklist, Line, Trust};
use crate::parse::Evidence;
use crate::parse::event_log::{self, Identity, Register, Rtmr3};
use crate::platform::Report;
use crate::policy::config_id::{self, Launch};
use crate::policy::image::Pinned;
use crate::policy::{Expected, Policy};
use crate::text::{one_of, printable};
use sha2::{Digest, Sha256};

const PART: &str = "guest";
/// The guest's identity, and whether it is proven.
pub(crate) struct Guest {
    pub(crate) trust: Trust,
    pub(crate) identity: Identity,
}

/// Returns `None` if the event log yields no identity.
pub(crate) fn verify(
    checks: &mut Checklist,
    trust: Trust,
    td: &Report,
    pinned: Pinned,
    evidence: &Evidence<'_>,
    expected: &Expected,
    policy: &Policy,
) -> Option<Guest> {
    let identity = log(checks, trust, td, pinned, evidence.event_log);
    let Some((trust, identity, rtmr3)) = identity else {
        for name in [
            "compose text",
            "compose hash",
            "MRCONFIGID",
            "app id",
            "instance id",
            "key provider",
        ] {
            checks.unreached(Line::new(PART, name, "as in the event log", "unknown"));
        }
        return None;
    };
    compose(checks, trust, &identity, evidence, policy);
    let stated = evidence.statement.map(|s| s.binding.instance_id);
    let expected_instance = stated.or(expected.instance_id);
    let launch = Launch {
        identity: &identity,
        events: rtmr3.system_events(),
        expected_instance,
    };
    config_id::verify(checks, trust, &td.mr_config_id, &launch, policy);

    let app = hex::encode(identity.app_id);
    let allowed = policy.app_ids.contains(&identity.app_id);
    let list = one_of(policy.app_ids.iter().map(hex::encode));
    checks.record(trust, Line::new(PART, "app id", list, app), allowed);
    instance(checks, trust, &identity, expected_instance);

    let list = policy.key_providers.iter().map(|name| printable(name));
    let line = Line::new(
        PART,
        "key provider",
        one_of(list),
        printable(&identity.key_provider),
    );
    let allowed = policy.allows_key_provider(&identity.key_provider);
    checks.record(trust, line, allowed);
    Some(Guest { trust, identity })
}

fn log(
    checks: &mut Checklist,
    trust: Trust,
    td: &Report,
    pinned: Pinned,
    json: &str,
) -> Option<(Trust, Identity, Rtmr3)> {
    let expected = "correct digests, and each identity event once before system-ready";
    let replay = match event_log::replay(json) {
        Ok(replay) => replay,
        Err(refused) => {
            let line = Line::new(PART, "event log", expected, refused.to_string());
            checks.record_as(Trust::Proven, line, false, refused.into());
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
    let replays = checks.equal(trust, line);
    let [boot0, boot1, boot2] = &replay.boot;
    for (name, register, logged, pinned) in [
        ("RTMR0", rtmr0, boot0, pinned.rtmr0),
        ("RTMR1", rtmr1, boot1, pinned.image),
        ("RTMR2", rtmr2, boot2, pinned.image),
    ] {
        boot(checks, trust, name, register, logged, pinned);
    }
    let trust = trust.and(replays);
    let identity = replay.rtmr3.identity();
    let found = match &identity {
        Ok(_) => format!("{} runtime events", replay.rtmr3.events.len()),
        Err(refused) => refused.to_string(),
    };
    let line = Line::new(PART, "event log", expected, found);
    match identity {
        Ok(identity) => {
            checks.record(trust, line, true);
            Some((trust, identity, replay.rtmr3))
        }
        Err(refused) => {
            checks.record_as(Trust::Proven, line, false, refused.into());
            None
        }
    }
}

/// Checks a boot register. If the log has no events for it, the policy must pin its value.
fn boot(
    checks: &mut Checklist,
    trust: Trust,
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
            checks.unset(Line::new(PART, name, wanted, found));
        } else {
            let found = format!("{found}, and the policy does not pin its value");
            checks.record(trust, Line::new(PART, name, wanted, found), false);
        }
        return;
    }
    let line = Line::new(PART, name, wanted, hex::encode(logged.digest));
    checks.equal(trust, line);
}

fn compose(
    checks: &mut Checklist,
    trust: Trust,
    identity: &Identity,
    evidence: &Evidence<'_>,
    policy: &Policy,
) {
    let measured = hex::encode(identity.compose_hash);
    match evidence.compose {
        None => checks.unset(Line::new(
            PART,
            "compose text",
            &measured,
            "no compose file in the evidence",
        )),
        Some(text) => {
            let found = hex::encode(Sha256::digest(text));
            checks.equal(trust, Line::new(PART, "compose text", &measured, found));
        }
    }
    let allowed = policy.compose_hashes.contains(&identity.compose_hash);
    let list = one_of(policy.compose_hashes.iter().map(hex::encode));
    let line = Line::new(PART, "compose hash", list, measured);
    checks.record(trust, line, allowed);
}

/// Compares the running instance with the stated one, or else with the enrolled one.
fn instance(checks: &mut Checklist, trust: Trust, identity: &Identity, expected: Option<[u8; 20]>) {
    let found = identity
        .instance_id
        .map_or_else(|| "none".to_owned(), hex::encode);
    match expected {
        None => checks.unset(Line::new(PART, "instance id", "nothing", found)),
        Some(wanted) => {
            let line = Line::new(PART, "instance id", hex::encode(wanted), found);
            checks.equal(trust, line);
        }
    }
}
