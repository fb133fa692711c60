//! The leader compacts the namespaces. It looks only at those that have changed, or have history that will become too
//! old, so an idle namespace costs nothing.

use super::{
    COMPACTION_INTERVAL, compaction, is_leading, is_older, keeps_history, retention_limit,
};
use crate::settings::Settings;
use crate::shared::{Shared, TICK, now_ms};
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use synod_kv::{Command, NamespaceCommand, Namespaces};
use synod_log::{Handle, StateRef};
use synod_wire::Address;
use tokio::time::Instant;

/// The compactions that one step submits together.
const STEP_COMMANDS_MAX: usize = 16;

#[derive(Default)]
struct Duties {
    /// The last change that `queue` reflects.
    seen: u64,
    /// The namespaces to look at, and whether it is their turn for compaction by retention.
    queue: BTreeMap<Address, bool>,
    /// The namespaces that wait for their next turn.
    aging: BTreeSet<Address>,
    last_turn: Option<Instant>,
}

/// Runs for ever, and acts while this node leads.
pub(crate) async fn run(shared: &Shared, log: &Handle<Namespaces>) {
    let mut duties = Duties::default();
    loop {
        let has_more = is_leading(shared, log) && duties.step(shared, log).await;
        if !has_more {
            shared.capacity.sleep_until_wanted(TICK).await;
        }
    }
}

impl Duties {
    /// Returns whether the next step may follow at once.
    async fn step(&mut self, shared: &Shared, log: &Handle<Namespaces>) -> bool {
        let memory_bytes = shared.capacity.history_bytes_max(log);
        let commands = log.read_local(|all| self.commands(all, &shared.settings, memory_bytes));
        let responses = join_all(commands.iter().map(|it| log.submit_as_leader(it.clone()))).await;
        if let Some(why) = responses.iter().find_map(|it| it.as_ref().err()) {
            tracing::debug!(%why, "the leader could not maintain the namespaces");
            // The commands have left the queue.
            self.seen = 0;
            return false;
        }
        let mut has_progressed = false;
        for (command, response) in commands.iter().zip(responses.into_iter().flatten()) {
            has_progressed |= response.is_ok();
            if let (NamespaceCommand::App(_, Command::Compact { .. }), Ok(_)) = (command, response)
            {
                shared.compactions.add(1);
            }
        }
        has_progressed
    }

    fn commands(
        &mut self,
        all: &StateRef<Namespaces>,
        settings: &Settings,
        memory_bytes: u64,
    ) -> Vec<NamespaceCommand> {
        let (app_bytes, all_apps_bytes) = (settings.app_quota_bytes, settings.all_apps_quota_bytes);
        if all.keeps_history() != keeps_history(settings) {
            vec![NamespaceCommand::KeepHistory(!all.keeps_history())]
        } else if all.quota_decision().is_none()
            && (all.app_quota_bytes(), all.quota_bytes()) != (app_bytes, all_apps_bytes)
        {
            vec![NamespaceCommand::SetQuotas {
                app_bytes,
                all_apps_bytes,
            }]
        } else {
            self.compactions(all, now_ms(all.log), settings, memory_bytes)
        }
    }

    /// `memory_bytes` is the history for which the smallest member has memory.
    fn compactions(
        &mut self,
        all: &Namespaces,
        now_ms: u64,
        settings: &Settings,
        memory_bytes: u64,
    ) -> Vec<NamespaceCommand> {
        let free_bytes = all
            .quota_bytes()
            .saturating_sub(all.used_bytes())
            .min(memory_bytes);
        let mut history_bytes_max = u64::MAX;
        if all.history_bytes() > free_bytes {
            // Idle namespaces have to make room too. At least one has more history than its part of the free space.
            (self.seen, history_bytes_max) = (0, free_bytes / all.count());
        }
        for app in all.changed_after(std::mem::replace(&mut self.seen, all.last_change())) {
            self.queue.entry(app).or_insert(false);
        }
        if !self.aging.is_empty() && is_older(self.last_turn, COMPACTION_INTERVAL) {
            self.last_turn = Some(Instant::now());
            let aging = std::mem::take(&mut self.aging);
            self.queue.extend(aging.into_iter().map(|app| (app, true)));
        }
        let mut commands = Vec::new();
        while commands.len() < STEP_COMMANDS_MAX
            && let Some((app, has_turn)) = self.queue.pop_first()
        {
            let (kv, retention) = (all.get(app), settings.retention);
            let turn_ms = has_turn.then_some(now_ms);
            let command = compaction(kv, retention, turn_ms, history_bytes_max);
            commands.extend(command.map(|command| NamespaceCommand::App(app, command)));
            let oldest = kv.compacted_revision().max(1);
            if kv.history_bytes() > 0 && retention_limit(kv, retention, u64::MAX) > oldest {
                self.aging.insert(app);
            }
        }
        commands
    }
}
