//! Each node's clocks. The state machine gets monotonic time, which never goes back but may jump ahead. The host or a
//! time server sets the wall clock. Only the driver uses it, to judge the chain's freshness and to stamp entries.

use crate::contract::UNIX;
use crate::engine::Entry;
use crate::world::World;
use synod_wire::Token;

/// `--stale-after`: an endpoint whose newest block is older counts as silent.
const STALE_AFTER_MS: i64 = 300_000;
/// `CLOCK_AHEAD_MAX_MS` in `src/log/fencing.rs`.
const AHEAD_MAX_MS: u64 = 60_000;

/// How far the clocks of one node are from the world's time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clocks {
    pub monotonic_ahead_ms: u64,
    /// Negative if the clock is behind.
    pub wall_ahead_ms: i64,
}

impl World {
    /// This node's monotonic time.
    pub fn monotonic_ms(&self, token: Token) -> u64 {
        self.now + self.nodes[&token].clocks.monotonic_ahead_ms
    }

    /// This node's wall-clock time.
    pub fn wall_ms(&self, token: Token) -> u64 {
        (UNIX * 1_000 + self.now).saturating_add_signed(self.nodes[&token].clocks.wall_ahead_ms)
    }

    /// Whether a node has an uncommitted entry that the others reject once their clocks are right.
    pub fn has_future_entry(&self) -> bool {
        self.nodes.values().any(|node| {
            let disk = &node.engine.disk;
            let limit_ms = disk
                .log_time_ms()
                .max(UNIX * 1_000 + self.now + AHEAD_MAX_MS);
            disk.log.iter().any(|entry| entry.time_ms > limit_ms)
        })
    }

    /// No endpoint answers, or all that it shows looks old.
    pub fn is_blind(&self, token: Token) -> bool {
        let node = &self.nodes[&token];
        node.rpc_down || node.clocks.wall_ahead_ms > STALE_AFTER_MS
    }

    /// Makes a node's monotonic clock jump, which ends its promises early.
    pub fn jump(&mut self, token: Token, ms: u64) {
        self.node(token).clocks.monotonic_ahead_ms += ms;
        self.judge.released(token);
        self.note(format!("{token}: its monotonic clock jumps by {ms} ms"));
    }

    /// Sets the same wall-clock offset on all these nodes.
    pub fn set_clocks(&mut self, tokens: &[Token], ahead_ms: i64) {
        for token in tokens {
            self.node(*token).clocks.wall_ahead_ms = ahead_ms;
            self.note(format!("{token}: its wall clock is {ahead_ms} ms ahead"));
        }
    }

    /// The fence's `clock_ahead` check (`news_ms` in `src/log/fencing/inspect.rs`). Here nothing passes. In production
    /// heartbeats do, and the leader rests once a majority refuses its entries (`src/election/membership/lifecycle.rs`).
    pub fn is_ahead(&self, to: Token, log: &[Entry], committed: usize) -> bool {
        let held = &self.nodes[&to].engine.disk.log;
        let is_new = |at: usize| at >= committed && held.get(at) != Some(&log[at]);
        let newest = |new: bool| {
            let entries = log.iter().enumerate().filter(|(at, _)| is_new(*at) == new);
            entries.map(|(_, entry)| entry.time_ms).max().unwrap_or(0)
        };
        let latest = self.wall_ms(to) + AHEAD_MAX_MS;
        // A fast path, because most logs are long and not ahead of any clock.
        let suspicious = log[committed..].iter().any(|entry| entry.time_ms > latest);
        let by_clock = suspicious && newest(true) > latest;
        by_clock && (self.bugs.only_the_clock_counts || newest(true) > newest(false))
    }
}
