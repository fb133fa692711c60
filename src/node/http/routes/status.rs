//! `GET /status`, `/info` and `/wallet-info`: what this node knows about itself.

use super::prelude::*;
use crate::contract::gas::ELECTIONS_LOW;
use crate::http::node::leader;
use crate::http::request::requester::Requester;
use crate::observe::metrics::string_keys;
use crate::observe::status::{Missing, Phase, waiting};
use crate::observe::volumes::Audience;
use synod_api::types::{AdmissionStatus, Rejection};
use synod_chain::in_ether;
use synod_ledger::CausalStats;
use synod_log::TermRecord;
use synod_net::links::Notice;
use synod_wire::Address;

const REMEDY: &str = "Run a compose file, dstack image and firmware that the other members' policy allows. See \
    rejected_by in /status for the expected and actual values.";

/// `GET /status`.
#[derive(Clone, serde::Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(rename = "Status"))]
pub(super) struct Body {
    #[serde(flatten)]
    full: types::FullStatus,
    /// Whether the voters could replace the leader now without the chain (`--fast-elections`).
    can_elect_without_chain: bool,
    /// Whether the node starts only with variables that hold an operator's secret (`variables-hashes`).
    checks_variables: bool,
    /// The end of the log on disk when the node started. Unlike `log`, it is known before the node has registered.
    log_at_start: Option<types::Position>,
    /// Signed answers and compromised nodes. Null until the log is open.
    signing: Option<types::SigningStatus>,
    /// Null until the log is open, and unless this request is from an etcd user or may write.
    usage: Option<types::Usage>,
    /// What needs attention, the most severe first. Empty if all is well.
    conditions: Vec<types::Condition>,
}

/// The tag is weak. It ignores counts of frames, blocks and heartbeats, which change on an idle node.
pub(super) async fn status(
    State(backend): State<Shared>,
    Extension(reader): Extension<Reader>,
    requester: Requester,
    node: Result<Node, Problem>,
) -> Response {
    let node = node.ok().map(|Node(node)| node);
    let registered = node.as_ref().and_then(|node| node.registered.get());
    let can_elect_without_chain = node
        .as_ref()
        .is_some_and(|it| it.status.can_elect_without_chain());
    let signing = registered.map(|it| crate::observe::confidence::status(&it.log));
    let usage = node
        .as_ref()
        .filter(|_| reader == Reader::Own || matches!(requester, Requester::User))
        .and_then(|it| it.usage());
    let full = match &node {
        Some(node) => node.full_status(reader),
        None => types::FullStatus {
            status: backend.status(reader),
            can_write: reader == Reader::Own,
            ..types::FullStatus::default()
        },
    };
    let audience = match reader {
        Reader::Own => Audience::Operator,
        Reader::Stranger => Audience::Public,
    };
    let conditions = node.as_ref().map_or_else(Vec::new, |node| {
        node.conditions(
            &full,
            signing.as_ref(),
            &node.member_list().members,
            audience,
        )
    });
    let log_at_start = node
        .as_ref()
        .and_then(|it| it.backups.get()?.log_at_start.get().copied());
    let mut stable = full.clone();
    if let Some(anchor) = &mut stable.anchor {
        anchor.unanchored_s = 0;
    }
    let status = &mut stable.status;
    (status.last_leader_heartbeat, status.chain.block) = (None, None);
    (status.frames, status.links, status.ledger) = Default::default();
    let [full, stable] = [full, stable].map(|full| Body {
        full,
        can_elect_without_chain,
        checks_variables: node.as_ref().is_some_and(|it| it.status.checks_variables()),
        log_at_start,
        signing: signing.clone(),
        usage: usage.clone(),
        conditions: conditions.clone(),
    });
    etag::json_weak(&full, &stable)
}

pub(super) async fn info(State(backend): State<Shared>) -> Json<types::Info> {
    Json(backend.info())
}

pub(super) async fn wallet_info(State(backend): State<Shared>) -> Json<types::WalletInfo> {
    Json(backend.wallet_info())
}

impl NodeBackend {
    pub(super) fn full_status(&self, reader: Reader) -> types::FullStatus {
        let log = self.replica();
        let latency = log.map(|it| it.commit_latency()).unwrap_or_default();
        let mut anchor = self.metrics.anchor();
        // It may quote an RPC endpoint.
        if let Some(anchor) = anchor.as_mut().filter(|_| reader != Reader::Own) {
            anchor.error = None;
        }
        types::FullStatus {
            anchor,
            feature_level: log.map(|it| it.feature_level().get()),
            status: self.node_status(reader),
            admission: self.admission_status(),
            can_write: reader == Reader::Own,
            commit_latency: types::CommitLatency {
                count: latency.count,
                total_us: u64::try_from(latency.total.as_micros()).unwrap_or(u64::MAX),
            },
        }
    }

    pub(super) fn node_status(&self, reader: Reader) -> types::Status {
        let snapshot = self.snapshot_for(reader);
        self.update_metrics(&snapshot);
        let counted = self.metrics.counted();
        let leader = leader(&snapshot);
        let wallet = snapshot.wallet.map(|w| w.to_string()).unwrap_or_default();
        let contradictions = snapshot.ledger.contradictions.iter();
        let mut status = types::Status {
            instance_id: instance_id(&snapshot),
            token_id: self.config.token.0,
            wallet_address: wallet.clone(),
            host_key_address: wallet,
            is_leader: snapshot.is_leading,
            takes_writes: snapshot.takes_writes(),
            current_leader: Address::ZERO.to_string(),
            leader_token: leader.map(|token| token.0),
            last_leader_heartbeat: snapshot.leader_heard_at,
            incarnation: snapshot.incarnation.0,
            muted: snapshot.muted,
            phase: snapshot.phase.name().to_owned(),
            summary: snapshot.summary.clone(),
            missing: snapshot.missing.iter().map(missing).collect(),
            chain: self.chain(&snapshot),
            frames: types::Frames {
                sent: counted.sent,
                received: counted.received,
                by_way: counted.by_way,
                refused: counted.refused,
            },
            links: types::Links {
                open: counted.links.open,
                accepted: counted.links.accepted + counted.links.dialled,
                refused: string_keys(&counted.links.refused),
            },
            ledger: causal(&snapshot.ledger.stats),
            contradictions: contradictions.map(|(token, _)| token.0).collect(),
            attestation: snapshot.attestation.clone(),
            ..types::Status::default()
        };
        if let Some(view) = &snapshot.view {
            let own = view.members.iter().find(|m| m.token == self.config.token);
            status.name = own.map(|m| m.name.clone()).unwrap_or_default();
            status.total_active_nodes = view.members.iter().filter(|m| m.active).count() as u64;
            status.required_votes = view.quorum();
            status.term = view.term.0;
            if let Some(leader) = leader.and_then(|token| view.member(token)) {
                status.current_leader = leader.wallet.to_string();
            }
        }
        if let Some(registered) = self.registered.get() {
            registered.describe(&mut status);
        }
        let kv = self
            .etcd
            .get()
            .map(synod_etcd::Etcd::metrics)
            .unwrap_or_default();
        status
            .alarms
            .extend(kv.full_member.map(crate::observe::kv_space::memory_full));
        if kv.no_space {
            status
                .alarms
                .push(crate::observe::kv_space::FULL.to_owned());
        }
        status.log.skipped = counted.alarms.values().sum();
        status
    }

    fn usage(&self) -> Option<types::Usage> {
        let (log, kv) = (self.replica()?, self.etcd.get()?.metrics());
        let mut usage = types::Usage::default();
        usage.writes = log.writes_applied();
        (usage.keys, usage.revision) = (kv.keys, kv.revision);
        (usage.size_bytes, usage.quota_bytes) = (kv.retained_bytes, kv.quota_bytes);
        (usage.leases, usage.watchers) = (kv.leases, kv.watchers);
        usage.apps = kv.namespaces;
        usage.apps_size_bytes = kv.namespaces_size_bytes;
        usage.apps_quota_bytes = kv.namespaces_quota_bytes;
        Some(usage)
    }

    fn chain(&self, snapshot: &StatusSnapshot) -> types::Chain {
        types::Chain {
            chain_id: self.config.chain_id,
            contract: self.config.contract.to_string(),
            rpc: self.config.rpc_shown(),
            block: snapshot.view.as_ref().map(|view| view.block.number),
            reachable: snapshot.chain_trouble.is_none(),
            why: snapshot.chain_trouble.as_ref().map(|it| it.whole.clone()),
            gas: snapshot.gas.map(|gas| types::Gas {
                balance: in_ether(gas.balance_wei),
                election: in_ether(gas.election_wei),
                elections_left: gas.elections(),
                low: self.status.is_gas_low(&gas)
                    || self.status.gas_budget_wei() / u128::from(ELECTIONS_LOW) < gas.election_wei,
            }),
        }
    }

    pub(super) fn snapshot_for(&self, reader: Reader) -> StatusSnapshot {
        let snapshot = self.status.read();
        let mut snapshot = match reader {
            Reader::Own => snapshot,
            Reader::Stranger => snapshot.for_unauthenticated(),
        };
        if let Some(registered) = self.registered.get() {
            registered.explain_unverified(&mut snapshot);
        }
        explain_rejection(&mut snapshot, &self.rejected_by());
        snapshot
    }

    fn admission_status(&self) -> AdmissionStatus {
        AdmissionStatus {
            rejected_by: self.rejected_by(),
            tcb: self.metrics.tcb(),
            rollback_tolerance: self.status.rollback_tolerance().to_string(),
        }
    }

    fn rejected_by(&self) -> Vec<Rejection> {
        let registered = self.registered.get();
        let notices = registered.map_or_else(Vec::new, |it| it.links.rejected_by());
        let rejection = |(from, Notice([check, expected, found])): (Token, Notice)| Rejection {
            token_id: from.0,
            check,
            expected,
            found,
        };
        notices.into_iter().map(rejection).collect()
    }
}

impl Registered {
    /// A peer that this node cannot admit looks dead to the failure detector, but starting it would not help.
    fn explain_unverified(&self, snapshot: &mut StatusSnapshot) {
        let Some(mut missing) = snapshot
            .missing
            .clone()
            .filter(|it| it.what == Missing::QUORUM)
        else {
            return;
        };
        for token in snapshot.peers.keys() {
            if let Some(why) = self
                .admissions
                .obstacle(*token, crate::clock::unix_seconds())
            {
                missing.remedy = format!(
                    "Node {token} is not admitted: {why}. See /members. {}",
                    missing.remedy
                );
            }
        }
        (snapshot.summary, snapshot.missing) = waiting(missing);
    }

    fn describe(&self, status: &mut types::Status) {
        let view = self.log.status();
        status.unasked_elections = self.log.unasked_elections();
        status.gate_refusals = string_keys(&self.gate.refusals());
        status.log.position = types::Position {
            raft_term: view.position.raft_term,
            index: view.position.index,
        };
        status.log.begins = view.begins;
        status.log.cut = view.cut;
        status.log.fault.clone_from(&view.fault);
        status.log.full.clone_from(&view.full);
        status.log.committed = view.committed;
        status.log.applied = view.applied;
        status.log.role = format!("{:?}", view.role).to_lowercase();
        self.log.read_local(|state| {
            status.counter_value = state.value;
            status.log.root = state.log.tree.root().to_string();
            status.log.log_id = state.log.log_id.map(|id| id.to_string());
            status.log_term = state.log.term.as_ref().map(log_term);
            let terms = state.log.terms.iter().chain(&state.log.term);
            status.log_terms = terms.map(log_term).collect();
            status.cold_starts = state.log.cold_starts;
            status.recoveries = state.log.recoveries;
            status.alarms = state.alarms.iter().map(ToString::to_string).collect();
        });
    }
}

/// Names the rejection as what a node is waiting for, if it cannot reach a quorum without the members that reject it.
fn explain_rejection(snapshot: &mut StatusSnapshot, rejections: &[Rejection]) {
    let (Some(first), Some(view)) = (rejections.first(), &snapshot.view) else {
        return;
    };
    let rejects = |token: u64| rejections.iter().any(|it| it.token_id == token);
    let voters = view.members.iter().filter(|m| m.active && m.seated);
    let willing = voters.filter(|m| !rejects(m.token.0)).count() as u64;
    let waits = matches!(snapshot.phase, Phase::Joining | Phase::WaitingForMajority);
    if !waits || willing >= view.quorum() {
        return;
    }
    let nodes = rejections.iter().map(|it| format!("node {}", it.token_id));
    let missing = Missing {
        what: Missing::ADMISSION,
        expected: "evidence that their policy allows".to_owned(),
        found: format!(
            "a rejection by {} (failed check: {})",
            nodes.collect::<Vec<_>>().join(", "),
            first.check
        ),
        remedy: REMEDY.to_owned(),
    };
    (snapshot.summary, snapshot.missing) = waiting(missing);
}

fn missing(missing: &Missing) -> types::Missing {
    types::Missing {
        what: missing.what.to_owned(),
        expected: missing.expected.clone(),
        found: missing.found.clone(),
        remedy: missing.remedy.clone(),
    }
}

fn log_term(record: &TermRecord) -> types::LogTerm {
    types::LogTerm {
        term: record.term.0,
        leader: record.leader.0,
        incarnation: record.incarnation.0,
        tx: record.tx.to_string(),
        block: record.block,
        voted_muted: record.voted_muted.iter().map(|token| token.0).collect(),
        recovered: record.recovered.iter().map(|token| token.0).collect(),
    }
}

fn causal(stats: &CausalStats) -> types::Causal {
    types::Causal {
        delivered: stats.delivered,
        duplicates: stats.duplicates,
        held: stats.held,
        dropped: stats.dropped,
        asked: stats.asked,
        relayed: stats.relayed,
        void: stats.void,
        skipped: stats.skipped,
        refused: string_keys(&stats.refused),
    }
}
