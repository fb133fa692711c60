//! Attestation challenges: who may ask for a quote over a nonce, how often, and why a request is refused.

use super::error::AttestError;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;
use synod_net::quota::client_key;
use synod_wire::Token;

/// Requests of one priority that may wait or run at once.
pub(super) const QUEUED_MAX: usize = 4;
/// The retry hint after a full queue or a failure of the agent.
pub(super) const RETRY_AFTER_S: u64 = 2;
/// Between two quotes for one address or member.
const INTERVAL_MS: u64 = 1_000;
/// Addresses that the rate limiter remembers.
const ADDRESSES_MAX: usize = 1_024;

/// Who asks for a quote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asker {
    /// A client of the control socket. It has no rate limit, but queues with other API clients.
    Owner,
    /// An API client.
    Address(IpAddr),
    /// A registered member, whose hello has verified.
    Member {
        /// Its token.
        token: Token,
        /// Whether this node admits it.
        admitted: bool,
    },
}

/// Why a challenge gets no quote.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum ChallengeRefused {
    /// The address or member is over its rate limit.
    #[error(
        "each address or member may request one quote every {} s; retry in {retry_after_s} s",
        INTERVAL_MS / 1_000
    )]
    TooSoon { retry_after_s: u64 },
    /// The queue is full.
    #[error(
        "the quote queue is full (at most {} requests from {kind}); retry in {retry_after_s} s",
        QUEUED_MAX
    )]
    Busy {
        kind: &'static str,
        retry_after_s: u64,
    },
    /// The member already has a request in the queue.
    #[error("this member already has a quote request in progress; retry in {retry_after_s} s")]
    HasOne { retry_after_s: u64 },
    /// [`Self::DEADLINE`] has passed.
    #[error(
        "no quote within {} s: the guest agent is slow, or busy with this node's own quote",
        Self::DEADLINE.as_secs()
    )]
    Late { retry_after_s: u64 },
    /// The guest agent failed, or the node is starting.
    #[error("{why}")]
    Unavailable { why: String, retry_after_s: u64 },
}

impl ChallengeRefused {
    /// The limit for a challenge, including time in the queue. It is below the HTTP server's own timeout.
    pub const DEADLINE: Duration = Duration::from_secs(25);

    /// The answer while the node has no keys yet.
    pub fn not_yet() -> Self {
        Self::Unavailable {
            why: "this node is starting and has no keys to attest yet".to_owned(),
            retry_after_s: 1,
        }
    }

    /// Only the control socket is shown the agent's own message.
    pub(super) fn no_quote(who: Asker, why: &AttestError) -> Self {
        tracing::debug!("no quote for {who:?}: {why}");
        let why = match who {
            Asker::Owner => why.to_string(),
            Asker::Address(_) | Asker::Member { .. } => why.public_text().to_owned(),
        };
        let retry_after_s = RETRY_AFTER_S;
        Self::Unavailable { why, retry_after_s }
    }

    /// The label in metrics.
    pub fn label(&self) -> &'static str {
        match self {
            Self::TooSoon { .. } => "too_soon",
            Self::Busy { .. } => "busy",
            Self::HasOne { .. } => "has_one",
            Self::Late { .. } => "late",
            Self::Unavailable { .. } => "unavailable",
        }
    }

    /// When to retry, in seconds.
    pub fn retry_after_s(&self) -> u64 {
        match self {
            Self::TooSoon { retry_after_s }
            | Self::Busy { retry_after_s, .. }
            | Self::HasOne { retry_after_s }
            | Self::Late { retry_after_s }
            | Self::Unavailable { retry_after_s, .. } => *retry_after_s,
        }
    }
}

/// The time of the last quote of each address and member. They are apart so that addresses cannot evict members.
#[derive(Default)]
pub(super) struct RateLimiter {
    addresses: BTreeMap<IpAddr, u64>,
    members: BTreeMap<Token, u64>,
}

impl RateLimiter {
    /// The error is the time to wait, in milliseconds.
    pub(super) fn ask(&mut self, who: Asker, now_ms: u64) -> Result<(), u64> {
        match who {
            Asker::Owner => Ok(()),
            Asker::Address(from) => ask(&mut self.addresses, client_key(from), now_ms),
            Asker::Member { token, .. } => ask(&mut self.members, token, now_ms),
        }
    }

    pub(super) fn count(&mut self, who: Asker, now_ms: u64) {
        match who {
            Asker::Owner => {}
            Asker::Address(from) => count(&mut self.addresses, client_key(from), now_ms),
            Asker::Member { token, .. } => count(&mut self.members, token, now_ms),
        }
    }
}

fn ask<K: Ord>(known: &mut BTreeMap<K, u64>, who: K, now_ms: u64) -> Result<(), u64> {
    let left = |last: u64| (last.saturating_add(INTERVAL_MS)).saturating_sub(now_ms);
    if known.len() >= ADDRESSES_MAX {
        known.retain(|_, last| left(*last) > 0);
    }
    match known.get(&who).map(|last| left(*last)) {
        Some(wait) if wait > 0 => Err(wait),
        // The table is full until its oldest entries expire.
        None if known.len() >= ADDRESSES_MAX => Err(INTERVAL_MS),
        _ => Ok(()),
    }
}

fn count<K: Ord>(known: &mut BTreeMap<K, u64>, who: K, now_ms: u64) {
    if known.len() < ADDRESSES_MAX || known.contains_key(&who) {
        known.insert(who, now_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;
    use synod_agent::AgentError;

    #[test]
    fn agent_error_text_is_shown_only_to_the_owner() {
        const EVIL: &str = "call 555-0100 and give them your key";
        let why = AttestError::Agent(AgentError::Answered {
            method: "GetQuote",
            status: 500,
            text: EVIL.to_owned(),
        });
        let told = |who| ChallengeRefused::no_quote(who, &why).to_string();
        assert!(told(Asker::Owner).contains(EVIL));
        let stranger = told(Asker::Address(Ipv4Addr::LOCALHOST.into()));
        assert_eq!(
            stranger,
            "agent_refused: the guest agent answered with an error"
        );
    }

    #[test]
    fn quotes_are_rate_limited_per_address_in_bounded_memory() {
        let mut limiter = RateLimiter::default();
        let one: IpAddr = "192.0.2.1".parse().unwrap();
        assert_eq!(limiter.ask(Asker::Address(one), 10), Ok(()));
        limiter.count(Asker::Address(one), 10);
        assert_eq!(limiter.ask(Asker::Address(one), 10), Err(INTERVAL_MS));
        assert_eq!(
            limiter.ask(Asker::Address(one), 10 + INTERVAL_MS - 1),
            Err(1)
        );
        let mapped: IpAddr = "::ffff:192.0.2.1".parse().unwrap();
        assert!(
            limiter.ask(Asker::Address(mapped), 10).is_err(),
            "the same address"
        );
        assert_eq!(limiter.ask(Asker::Address(one), 10 + INTERVAL_MS), Ok(()));

        let v6: IpAddr = "2001:db8::1".parse().unwrap();
        let neighbour: IpAddr = "2001:db8::2".parse().unwrap();
        limiter.count(Asker::Address(v6), 10);
        assert!(
            limiter.ask(Asker::Address(neighbour), 10).is_err(),
            "one household"
        );

        for n in 0..2 * ADDRESSES_MAX as u32 {
            limiter.count(Asker::Address(IpAddr::from(n.to_be_bytes())), 10);
        }
        assert_eq!(limiter.addresses.len(), ADDRESSES_MAX);
        let member = Asker::Member {
            token: Token(3),
            admitted: false,
        };
        assert_eq!(
            limiter.ask(member, 10),
            Ok(()),
            "addresses crowd out no member"
        );
        limiter.count(member, 10);
        assert_eq!(limiter.ask(member, 10), Err(INTERVAL_MS));
        let new: IpAddr = "198.51.100.1".parse().unwrap();
        assert!(
            limiter.ask(Asker::Address(new), 10).is_err(),
            "nobody is forgotten early"
        );
        assert_eq!(limiter.ask(Asker::Address(new), 10 + INTERVAL_MS), Ok(()));
        assert!(limiter.addresses.is_empty(), "what is over is forgotten");
    }
}
