//! Health checks. `/livez` succeeds whenever the process responds. `/readyz` runs the readiness checks in
//! startup order, and names the first that fails. `/readyz?verbose` lists all of them.

use super::prelude::*;
use crate::http::node::heard_leader;
use crate::observe::conditions::{FULL_DISK_REMEDY, STOPPED_LOG_REMEDY};
use crate::observe::levels::check_required;
use crate::observe::messages;
use crate::observe::status::{Missing, Phase};
use synod_api::errors::NOT_READY;
use synod_api::types::Part;
use synod_chain::in_ether;

pub(super) async fn livez() -> &'static str {
    "ok"
}

pub(super) async fn readyz(
    State(backend): State<Shared>,
    Extension(reader): Extension<Reader>,
    uri: Uri,
) -> Result<Response, Problem> {
    let verbose = Parameters::of(&uri)?.all("verbose", |value| match value {
        "" => Ok(true),
        value => synod_input::boolean(value),
    })?;
    let mut parts = backend.readiness(reader);
    // etcd's other checks have no part of their own. Like etcd, this ignores unknown names.
    if super::probes::excludes(&uri, "linearizable_read")? && backend.readable().is_ok() {
        let mut for_writes = vec!["chain", "gas", "log", "majority", "leader"];
        for_writes.extend(
            (backend.status(reader).phase == Phase::ReadOnly.name()).then_some("registration"),
        );
        parts.retain(|part| !for_writes.contains(&part.name.as_str()));
    }
    let missing = parts.iter().find(|part| !part.ok);
    if verbose.contains(&true) {
        let status = match missing {
            None => StatusCode::OK,
            Some(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        return Ok((status, Json(parts)).into_response());
    }
    match missing {
        None => Ok("ok".into_response()),
        Some(part) => {
            let remedy = match part.remedy.as_str() {
                "" => String::new(),
                remedy => format!(". {remedy}"),
            };
            Err(Problem::of(&NOT_READY)
                .detail(format!("{}: {}{remedy}", part.name, part.detail))
                .with("part", part.name.as_str().into())
                .retry_after(1))
        }
    }
}

impl NodeBackend {
    pub(super) fn parts(&self, reader: Reader) -> Vec<Part> {
        let fault = self.replica().and_then(|log| log.status().fault);
        let snapshot = self.snapshot_for(reader);
        let mut parts = parts(&snapshot, fault.as_deref());
        if let Some(Err(why)) = self
            .replica()
            .map(|log| check_required(log.feature_level()))
            && let Some(part) = parts.iter_mut().find(|it| it.name == "log" && it.ok)
        {
            (part.ok, part.detail) = (false, why);
        }
        if let Some(part) = parts.iter_mut().find(|it| it.name == "log" && it.ok)
            && snapshot.phase == Phase::Serving
            && self.etcd.get().is_some_and(|it| it.lacks_lease_deadlines())
        {
            (part.ok, part.detail) = (false, "copying the deadlines of the leases".to_owned());
        }
        if let Some((gas, wallet)) = snapshot.gas.zip(snapshot.wallet)
            && self.status.is_gas_low(&gas)
            && let Some(part) = parts.iter_mut().find(|it| it.name == "gas" && it.ok)
        {
            part.remedy = format!("Gas is low. Add funds: synod contract fund {wallet}");
        }
        parts
    }
}

/// `fault` says why Raft has stopped.
fn parts(snapshot: &StatusSnapshot, fault: Option<&str>) -> Vec<Part> {
    let (waits_for, starting) = waits_for(snapshot);
    let mut held_up = false;
    let judged = well(snapshot).into_iter().map(|part| {
        let name = part.name.as_str();
        let trouble = match (name, fault, &snapshot.full) {
            ("log", Some(why), _) => Some((why.to_owned(), STOPPED_LOG_REMEDY.to_owned())),
            ("disk", _, Some(why)) => Some((messages::full(why), FULL_DISK_REMEDY.to_owned())),
            _ if name == waits_for => {
                held_up = starting;
                Some(waiting(snapshot))
            }
            _ if held_up => Some((format!("waiting for {waits_for}"), String::new())),
            // elections end by themselves; what keeps them from that is another part
            ("leader", ..) if !is_led(snapshot) => Some((snapshot.summary.clone(), String::new())),
            _ => None,
        };
        match trouble {
            Some((detail, remedy)) => Part {
                ok: false,
                detail,
                remedy,
                ..part
            },
            None => part,
        }
    });
    judged.collect()
}

/// The part that this phase waits for, and whether it is one of the start.
fn waits_for(snapshot: &StatusSnapshot) -> (&'static str, bool) {
    match snapshot.phase {
        Phase::WaitingForChain => ("chain", true),
        Phase::WaitingForAgent => ("agent", true),
        Phase::WaitingForCollateral => ("evidence", true),
        Phase::WaitingForAdoption => ("adoption", true),
        Phase::WaitingForGas => ("gas", true),
        Phase::Registering => ("registration", true),
        Phase::Fenced => ("registration", false),
        Phase::ReadOnly if snapshot.full.is_some() => ("disk", false),
        Phase::ReadOnly => match snapshot.missing.as_ref().map(|missing| missing.what) {
            Some(Missing::DISK) => ("disk", false),
            Some(Missing::REPLICATION | Missing::LOG) => ("log", false),
            Some(Missing::LOG_QUORUM) => ("majority", false),
            Some(Missing::GAS | Missing::GAS_BUDGET) => ("gas", false),
            Some(Missing::REGISTRATION) => ("registration", false),
            Some(Missing::LEADER) => ("leader", false),
            // There is no leader, and none can be elected without the chain.
            _ => ("chain", false),
        },
        Phase::Joining => ("log", false),
        Phase::WaitingForMajority => ("majority", false),
        Phase::Serving => ("", false),
    }
}

fn waiting(snapshot: &StatusSnapshot) -> (String, String) {
    match &snapshot.missing {
        Some(missing) => (missing.to_string(), missing.remedy.clone()),
        None => (snapshot.sentence(), String::new()),
    }
}

fn is_led(snapshot: &StatusSnapshot) -> bool {
    snapshot.is_leading || heard_leader(snapshot).is_some()
}

/// Every readiness check in its passing state.
fn well(snapshot: &StatusSnapshot) -> [Part; 10] {
    let part = |name: &str, detail: String| Part {
        name: name.to_owned(),
        ok: true,
        detail,
        remedy: String::new(),
    };
    let block = snapshot.view.as_ref().map(|view| view.block.number);
    let chain = match (&snapshot.chain_trouble, block) {
        // The leader goes on without it.
        (Some(trouble), _) => {
            let why = &trouble.whole;
            format!("unreachable, and needed for the next election: {why}")
        }
        (None, Some(block)) => format!("read at block {block}"),
        (None, None) => "reachable".to_owned(),
    };
    let gas = snapshot.gas.map(|gas| {
        let balance = in_ether(gas.balance_wei);
        format!("{balance} ether, enough for {} elections", gas.elections())
    });
    let wallet = snapshot.wallet.map(|wallet| wallet.to_string());
    let wallet = wallet.unwrap_or_default();
    let seats = snapshot.view.as_ref().map_or(0, |view| view.seated_count);
    let leader = snapshot
        .leader
        .map(|leader| format!("node {leader} is the leader"));
    [
        part("chain", chain),
        part("agent", format!("reachable at {}", snapshot.socket)),
        part("evidence", snapshot.attestation.clone()),
        part("adoption", format!("the owner adopted wallet {wallet}")),
        part(
            "gas",
            gas.unwrap_or_else(|| "the balance is not known".to_owned()),
        ),
        part(
            "registration",
            format!("incarnation {}", snapshot.incarnation.0),
        ),
        part("disk", "has free space".to_owned()),
        part(
            "log",
            "up to date; this node votes and serves reads".to_owned(),
        ),
        part(
            "majority",
            format!("a quorum of the {seats} voters is reachable"),
        ),
        part("leader", leader.unwrap_or_default()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::status::Trouble;

    fn names(parts: &[Part]) -> Vec<&str> {
        let failed = parts.iter().filter(|part| !part.ok);
        failed.map(|part| part.name.as_str()).collect()
    }

    fn serving() -> StatusSnapshot {
        StatusSnapshot {
            phase: Phase::Serving,
            summary: "leads term 3".to_owned(),
            is_leading: true,
            ..StatusSnapshot::default()
        }
    }

    #[test]
    fn startup_reports_the_blocking_check_and_those_behind_it() {
        let missing = Missing {
            what: "gas",
            expected: "0.1 ether".to_owned(),
            found: "0 ether".to_owned(),
            remedy: "send it there".to_owned(),
        };
        let snapshot = StatusSnapshot {
            phase: Phase::WaitingForGas,
            missing: Some(missing),
            ..StatusSnapshot::default()
        };
        let parts = parts(&snapshot, None);
        let behind = ["gas", "registration", "disk", "log", "majority", "leader"];
        assert_eq!(names(&parts), behind);
        let gas = parts.iter().find(|part| !part.ok).expect("gas");
        assert_eq!(
            gas.detail,
            "Waiting for gas. Needed: 0.1 ether. Found: 0 ether"
        );
        assert_eq!(gas.remedy, "send it there");
        assert_eq!(parts[5].detail, "waiting for gas");
    }

    #[test]
    fn each_unready_phase_fails_its_check() {
        for phase in [
            Phase::WaitingForChain,
            Phase::WaitingForAgent,
            Phase::WaitingForCollateral,
            Phase::WaitingForAdoption,
            Phase::WaitingForGas,
            Phase::Registering,
            Phase::Fenced,
            Phase::ReadOnly,
            Phase::Joining,
            Phase::WaitingForMajority,
        ] {
            let snapshot = StatusSnapshot { phase, ..serving() };
            let (part, _) = waits_for(&snapshot);
            assert_eq!(
                names(&parts(&snapshot, None)).first(),
                Some(&part),
                "{phase:?}"
            );
        }
        assert_eq!(names(&parts(&serving(), None)), [""; 0]);
    }

    #[test]
    fn disk_log_and_leader_fail_separately_and_a_silent_chain_fails_nothing() {
        let full = StatusSnapshot {
            full: Some("no space left".to_owned()),
            ..serving()
        };
        assert_eq!(names(&parts(&full, None)), ["disk"]);
        assert_eq!(names(&parts(&serving(), Some("another log"))), ["log"]);
        let vacant = StatusSnapshot {
            is_leading: false,
            ..serving()
        };
        assert_eq!(names(&parts(&vacant, None)), ["leader"]);
        let silent = StatusSnapshot {
            chain_trouble: Some(Trouble {
                public_text: "rpc_refused",
                whole: "refused".to_owned(),
            }),
            ..serving()
        };
        let parts = parts(&silent, None);
        assert_eq!(names(&parts), [""; 0]);
        assert!(parts[0].detail.contains("refused"), "{}", parts[0].detail);
    }
}
