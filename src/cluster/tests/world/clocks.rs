//! Each node's own clocks. The machine is told monotonic time, which never goes back but may jump ahead when its host lets it. The wall clock stands
//! where the host or a time server puts it; the machine never sees it, but the shell believes the chain by it, and the log's entries carry it.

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
    /// Less than 0: it is slow.
    pub wall_ahead_ms: i64,
}

impl World {
    /// What the machine of this node is told.
    pub fn monotonic_ms(&self, token: Token) -> u64 {
        self.now + self.nodes[&token].clocks.monotonic_ahead_ms
    }

    /// What this node calls the time.
    pub fn wall_ms(&self, token: Token) -> u64 {
        (UNIX * 1_000 + self.now).saturating_add_signed(self.nodes[&token].clocks.wall_ahead_ms)
    }

    /// No endpoint answers, or all that it shows looks old.
    pub fn is_blind(&self, token: Token) -> bool {
        let node = &self.nodes[&token];
        node.rpc_down || node.clocks.wall_ahead_ms > STALE_AFTER_MS
    }

    /// A guest whose monotonic clock jumps: what it has promised for a while ends too early.
    pub fn jump(&mut self, token: Token, ms: u64) {
        self.node(token).clocks.monotonic_ahead_ms += ms;
        self.judge.released(token);
        self.note(format!("{token}: its monotonic clock jumps by {ms} ms"));
    }

    /// Everybody's who is named, by the same.
    pub fn set_clocks(&mut self, tokens: &[Token], ahead_ms: i64) {
        for token in tokens {
            self.node(*token).clocks.wall_ahead_ms = ahead_ms;
            self.note(format!("{token}: its wall clock is {ahead_ms} ms ahead"));
        }
    }

    /// The gate's `clock_ahead` (`src/log/fencing/inspect.rs`, `news_ms`). In production the leader's heartbeats pass all the same, and it rests when a
    /// majority refuses what it writes (`src/cluster/membership/lifecycle.rs`); here nothing of it passes.
    pub fn is_ahead(&self, to: Token, log: &[Entry], committed: usize) -> bool {
        let held = &self.nodes[&to].engine.disk.log;
        let is_new = |at: usize| at >= committed && held.get(at) != Some(&log[at]);
        let newest = |new: bool| {
            let entries = log.iter().enumerate().filter(|(at, _)| is_new(*at) == new);
            entries.map(|(_, entry)| entry.time_ms).max().unwrap_or(0)
        };
        let latest = self.wall_ms(to) + AHEAD_MAX_MS;
        // most logs are within everybody's clock, and long
        let suspicious = log[committed..].iter().any(|entry| entry.time_ms > latest);
        let by_clock = suspicious && newest(true) > latest;
        by_clock && (self.bugs.only_the_clock_counts || newest(true) > newest(false))
    }
}
