//! Explains a lost quorum in the status. It waits until the loss has lasted, because an election, a restart or a short
//! pause also silences a member. Raft and the elections count their own quorums.

use crate::observe::status::Missing;
use synod_wire::{ChainView, Token};

const SPEAKS: &str = "Until then, this node serves only local reads, and writes are unavailable.";
const MUTED: &str = "Until then, this restarted node serves no reads, and writes are unavailable.";

pub(crate) struct Majority {
    delay_ms: u64,
    lost_at: Option<u64>,
}

impl Majority {
    /// Reports nothing until the quorum has been lost for `delay_ms`.
    pub(crate) fn new(delay_ms: u64) -> Self {
        Self {
            delay_ms,
            lost_at: None,
        }
    }

    /// The missing voters and the remedy. `failed` may include members without a seat, which do not count.
    pub(crate) fn look(
        &mut self,
        now: u64,
        view: &ChainView,
        failed: &[Token],
        muted: bool,
    ) -> Option<Missing> {
        let is_seated = |token: &&Token| view.member(**token).is_some_and(|m| m.seated);
        let gone: Vec<String> = failed
            .iter()
            .filter(is_seated)
            .map(|token| format!("node {token}"))
            .collect();
        let (seats, needed) = (view.seated_count, view.majority());
        let heard = seats.saturating_sub(gone.len() as u64);
        // Before the first election, the summary names the missing founders.
        if view.elected_block == 0 || heard >= needed {
            self.lost_at = None;
            return None;
        }
        let lost_at = *self.lost_at.get_or_insert(now);
        if now - lost_at < self.delay_ms {
            return None;
        }
        let start = match needed - heard {
            1 => gone.join(" or "),
            count => format!("{count} of these: {}", gone.join(", ")),
        };
        let meanwhile = if muted { MUTED } else { SPEAKS };
        Some(Missing {
            what: Missing::QUORUM,
            expected: format!("{needed} of {seats}"),
            found: format!("{heard} of {seats} voters"),
            remedy: format!("Start {start}, or restore the network. {meanwhile}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{self, member};

    const TWO: Token = Token(2);
    const THREE: Token = Token(3);

    /// Three members that have held an election, and a fourth without a seat.
    fn view() -> ChainView {
        let mut members: Vec<_> = (1..=4).map(|token| member(Token(token), 1)).collect();
        members[3].seated = false;
        ChainView {
            elected_block: 9,
            ..sample::view(members)
        }
    }

    #[test]
    fn lost_quorum_reports_missing_nodes_impact_and_remedy() {
        let mut majority = Majority::new(800);
        assert_eq!(majority.look(0, &view(), &[TWO, THREE], false), None);
        let missing = majority.look(800, &view(), &[TWO, THREE], false);
        let missing = missing.expect("it has lasted");
        assert_eq!(missing.expected, "2 of 3");
        assert_eq!(missing.found, "1 of 3 voters");
        assert!(missing.to_string().starts_with("No quorum"), "{missing}");
        for words in ["Start node 2 or node 3", "only local reads"] {
            assert!(missing.remedy.contains(words), "{}", missing.remedy);
        }
        let muted = majority.look(900, &view(), &[TWO, THREE], true);
        let remedy = muted.expect("still").remedy;
        assert!(remedy.contains("serves no reads"), "{remedy}");
        assert_eq!(majority.look(1_000, &view(), &[THREE], false), None);
    }

    #[test]
    fn election_or_short_silence_is_not_a_lost_quorum() {
        let mut majority = Majority::new(800);
        // One of three voters is dead, and members without a vote do not count.
        for now in (0..5_000).step_by(50) {
            let looked = majority.look(now, &view(), &[THREE, Token(4)], false);
            assert_eq!(looked, None, "{now} ms");
        }
        // another one is silent again and again, and never for long
        for now in (5_000..20_000).step_by(50) {
            let silent: &[Token] = if now % 1_000 < 750 {
                &[TWO, THREE]
            } else {
                &[THREE]
            };
            assert_eq!(majority.look(now, &view(), silent, false), None, "{now} ms");
        }
    }

    #[test]
    fn founders_that_have_not_started_are_not_a_lost_quorum() {
        let view = ChainView {
            elected_block: 0,
            ..view()
        };
        let mut majority = Majority::new(0);
        assert_eq!(majority.look(0, &view, &[TWO, THREE], false), None);
    }
}
