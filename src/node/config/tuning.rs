//! Options that tune failure detection, elections, trades and the replicated log.

use super::Fault;
use super::development::DEVELOPMENT_CHAIN;
use super::resolver::Resolver;
use synod_election::Settings as Timing;
use synod_ledger::{OFFER_TTL_MAX_MS, Settings as TradeSettings};
use synod_wire::Wh;

impl Resolver<'_> {
    pub(super) fn timing(&mut self) -> Timing {
        let profiles = [("lan", Timing::lan()), ("seed", Timing::seed())];
        let mut timing = self.choice("profile", profiles).unwrap_or_else(Timing::lan);
        let faults = self.faults.len();
        if let Some(interval) = self.milliseconds("heartbeat-interval") {
            timing.heartbeat_ms = interval;
        }
        if let Some(timeout) = self.milliseconds("heartbeat-timeout") {
            timing.suspect_ms = timeout;
            timing.fail_ms = timeout.saturating_mul(2);
        }
        if let Some(timeout) = self.milliseconds("election-timeout") {
            timing.ok_wait_ms = timeout;
        }
        // A value that could not be read would be compared by its default.
        if self.faults.len() == faults {
            for fault in timing.faults() {
                let problem = format!("Invalid timing: {}. Required: {}", fault.found, fault.rule);
                let remedy = "change heartbeat-interval, heartbeat-timeout or election-timeout";
                self.faults.push(Fault::other("timing", problem, remedy));
            }
        }
        let keeps_the_leader = self.flag("no-preempt").is_some();
        let preempt_after = self.milliseconds("preempt-after");
        timing.preempt_after_ms = preempt_after.filter(|_| !keeps_the_leader);
        if let Some(copies) = self.number("multicast-retries", 1..=20) {
            timing.join_copies = copies;
        }
        timing
    }

    pub(super) fn trades(&mut self, chain_id: Option<u64>) -> TradeSettings {
        let mut trades = TradeSettings::default();
        if let Some(delay) = self.milliseconds("message-retry-delay") {
            trades.resend_ms = delay;
        }
        if let Some(count) = self.number("message-retry-count", 1..=1_000) {
            trades.resend_count = count;
        }
        if let Some(ttl) = self.milliseconds_in("offer-ttl", 1_000..=OFFER_TTL_MAX_MS) {
            trades.offer_ttl_ms = ttl;
        }
        // With `auto`, any member can buy all of this node's credits.
        let asks_by_default = chain_id != Some(DEVELOPMENT_CHAIN);
        let asks = self.choice("trades", [("auto", false), ("ask", true)]);
        self.list_default("trades", if asks_by_default { "ask" } else { "auto" });
        trades.owner_decides = asks.unwrap_or(asks_by_default);
        trades
    }

    pub(super) fn initial_credit(&mut self) -> Option<Wh> {
        let expected = "a number of credits with at most three decimals";
        self.parse("initial-credits", expected, "write it as 100 or 2.5")
    }

    pub(super) fn snapshot_after_bytes(&mut self) -> Option<u64> {
        let kibibytes: u64 = self.number("snapshot-after", 1..=1 << 20)?;
        Some(kibibytes << 10)
    }

    /// The option stays in the table, so that setting it is an error and not silently ignored.
    pub(super) fn gossip_interval(&mut self) {
        if let Some(value) = self.optional("gossip-interval") {
            let problem = "Synod does not gossip, so this option never had an effect";
            self.reject(&value.origin, problem, "remove it");
        }
    }
}
