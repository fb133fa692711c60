//! Asks members which feature level they support, and stops this node if the cluster's level is above its own.

use super::{Inner, Log};
use crate::fencing::Refusal;
use crate::format::level::{FeatureLevel, Features};
use crate::format::rpc::{Response, Rpc, decode};
use crate::format::types::{LogEntry, Payload};
use crate::util::lock;
use futures_util::future::{BoxFuture, join_all};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;
use synod_wire::{Incarnation, Token};

/// Characters of a member's version and layout that are kept.
const TEXT_LEN_MAX: usize = 200;

/// What a member has reported in its current incarnation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Support {
    /// Its version, in printable ASCII. `None` for release 0.1.0, which cannot report one.
    pub version: Option<String>,
    /// The highest feature level that it supports.
    pub highest: FeatureLevel,
    /// Its program's own state machines, in printable ASCII, if they differ from this node's.
    pub other_layout: Option<String>,
}

impl Support {
    /// The highest level at which it can share a log with this node. A program's own state machines begin at level 2.
    pub fn shared_level(&self) -> FeatureLevel {
        match self.other_layout {
            None => self.highest,
            Some(_) => FeatureLevel::V1,
        }
    }

    /// Why it cannot run at `level`, as the predicate of a sentence about the member.
    pub fn obstacle(&self, level: FeatureLevel) -> Option<String> {
        if self.shared_level() >= level {
            return None;
        }
        Some(match self.other_layout.as_deref() {
            Some("") if self.highest >= level => "lacks this program's state machines".to_owned(),
            Some(layout) if self.highest >= level => format!("runs other state machines: {layout}"),
            _ => format!("supports only feature level {}", self.highest),
        })
    }
}

#[derive(Default)]
pub(super) struct Levels {
    /// A member changes its program only by registering again.
    reported: Mutex<BTreeMap<Token, (Incarnation, Support)>>,
    /// The highest level that this process has proposed. It is held while the level or the voters change, so that an
    /// old member is not promoted between the check of the voters and the entry.
    pub proposed: tokio::sync::Mutex<FeatureLevel>,
    too_old: OnceLock<String>,
}

impl Log {
    /// The highest feature level that this node supports.
    pub fn highest_level(&self) -> FeatureLevel {
        self.0.out.applied.schema.highest_level()
    }

    /// What each member supports. A member that has not reported in its current incarnation is asked, and is `None`
    /// if it does not respond within `deadline`.
    pub fn support(
        &self,
        members: BTreeSet<Token>,
        deadline: Duration,
    ) -> BoxFuture<'_, BTreeMap<Token, Option<Support>>> {
        let one = move |token| async move { (token, self.0.support(token, deadline).await) };
        Box::pin(async move { BTreeMap::from_iter(join_all(members.into_iter().map(one)).await) })
    }

    /// Set once this node has met a feature level above its highest. The log has stopped, and the process should exit.
    pub fn too_old(&self) -> Option<String> {
        self.0.levels.too_old.get().cloned()
    }
}

impl Inner {
    pub(super) fn features(&self) -> Features {
        let schema = &self.out.applied.schema;
        Features {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            highest: schema.highest_level(),
            layout: schema.layout(),
        }
    }

    fn compare_features(&self, theirs: &Features) -> Support {
        let differs = theirs.layout != self.out.applied.schema.layout();
        Support {
            version: Some(printable(&theirs.version)),
            highest: theirs.highest,
            other_layout: differs.then(|| printable(&theirs.layout)),
        }
    }

    fn incarnation(&self, token: Token) -> Option<Incarnation> {
        (self.out.fence).read(|state| state.incarnations.get(&token).copied())
    }

    pub(super) async fn support(&self, token: Token, deadline: Duration) -> Option<Support> {
        let current = self.incarnation(token);
        let reported = lock(&self.levels.reported).get(&token).cloned();
        match reported {
            Some((incarnation, support)) if Some(incarnation) == current => Some(support),
            _ => self.ask_support(token, deadline).await,
        }
    }

    /// Asks without looking at earlier reports, so a response also shows that the member is running.
    pub(super) async fn ask_support(&self, token: Token, deadline: Duration) -> Option<Support> {
        if token == self.token {
            return Some(self.compare_features(&self.features()));
        }
        let (out, incarnation) = (&self.out, self.incarnation(token)?);
        let term = out.fence.read(|state| (state.term, state.block));
        let request = out.request(term, None, Rpc::Features);
        let response = out.transport.call(token, request, deadline).await.ok()?;
        let support = match decode(&response).ok()? {
            Response::Features(features) => self.compare_features(&features),
            // Release 0.1.0 cannot decode the request, and must not pass for unreachable. Any
            // other refusal says nothing about the member.
            Response::Refused { reason, .. } if reason == "malformed" => Support {
                version: None,
                highest: FeatureLevel::V1,
                other_layout: (!out.applied.schema.layout().is_empty()).then(String::new),
            },
            _ => return None,
        };
        let current = out.fence.read(|state| state.incarnations.clone());
        let mut reported = lock(&self.levels.reported);
        reported.insert(token, (incarnation, support));
        reported.retain(|token, (incarnation, _)| current.get(token) == Some(incarnation));
        reported.get(&token).map(|(_, support)| support.clone())
    }

    /// Whether a member may become a voter at `level`.
    pub(super) async fn may_vote_at(&self, token: Token, level: FeatureLevel) -> bool {
        if level == FeatureLevel::V1 {
            return true;
        }
        let support = self.support(token, self.out.peers.timeout(token.0)).await;
        support.is_some_and(|support| support.shared_level() >= level)
    }

    /// The first level among these entries that this node does not support.
    pub(super) fn unsupported_level(&self, entries: &[LogEntry]) -> Option<FeatureLevel> {
        let mut levels = entries.iter().filter_map(|entry| match &entry.payload {
            Payload::Normal(entry) => entry.raise_level().map(|raise| raise.level),
            Payload::Blank | Payload::Membership(_) => None,
        });
        levels.find(|level| *level > self.out.applied.schema.highest_level())
    }

    /// A compromised leader could name any level, so this node stops only if no other voter exists, or one supports it.
    pub(super) async fn refuse_level(&self, level: FeatureLevel, leader: Token) -> Refusal {
        let mut others = self.chain_voters();
        others.retain(|it| ![self.token, leader].contains(it));
        let ask = |token: Token| self.support(token, self.out.peers.timeout(token.0));
        let answers = join_all(others.into_iter().map(ask)).await;
        match answers.is_empty() || answers.iter().flatten().any(|it| it.highest >= level) {
            true => self.stop_as_too_old(level),
            false => Refusal::NotDone(format!("no other voter supports feature level {level}")),
        }
    }

    /// Call it before anything of that level is stored, so that the directory stays readable for this program.
    pub(super) fn stop_as_too_old(&self, level: FeatureLevel) -> Refusal {
        let why = level.too_high_for(self.out.applied.schema.highest_level());
        self.levels.too_old.get_or_init(|| why.clone());
        self.stop_taking_part(why.clone());
        Refusal::Stopped(why)
    }
}

fn printable(text: &str) -> String {
    let shown = |c: char| if matches!(c, ' '..='~') { c } else { '?' };
    text.chars().take(TEXT_LEN_MAX).map(shown).collect()
}
