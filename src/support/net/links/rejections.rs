//! Rejection notices. A node that rejects a member's evidence tells that member which check failed.
//!
//! A notice is only shown to the operator, and decides nothing: any registered member may send one, admitted or not.
//! On the wire it is three texts (check, expected, found), each after its length in two bytes.

use super::LinkPeer;
use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};
use synod_attest::{Outcome, Verdict};
use synod_wire::Token;
use tokio::io::{AsyncRead, AsyncReadExt};

/// Longest text in a notice. It fits a guest's four registers in hex, and the reason.
const TEXT_MAX: u16 = 1_024;
/// A member checks rejected evidence again every minute, and repeats its notice.
const LIFETIME: Duration = Duration::from_secs(150);

/// The failed check, in printable ASCII.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice(pub [String; 3]);

impl Notice {
    /// `None` if the verdict admits.
    pub fn of(verdict: &Verdict) -> Option<Self> {
        if verdict.is_admissible() {
            return None;
        }
        let mut checks = verdict.checks().iter();
        Some(match checks.find(|it| it.outcome == Outcome::Failed) {
            Some(check) => Self::new(check.name, &check.expected, &check.found),
            None => Self::new("evidence document", "a valid document", &verdict.grounds()),
        })
    }

    /// Each text is cut to a limit, and made printable.
    pub fn new(check: &str, expected: &str, found: &str) -> Self {
        Self([check, expected, found].map(|text| printable(text.as_bytes())))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for text in &self.0 {
            let length = u16::try_from(text.len()).expect("a notice's texts are bounded");
            bytes.extend(length.to_be_bytes());
            bytes.extend(text.bytes());
        }
        bytes
    }

    /// The caller sets the deadline.
    pub(super) async fn read(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let mut texts: [String; 3] = Default::default();
        for text in &mut texts {
            let length = from.read_u16().await?;
            if length > TEXT_MAX {
                return Err(io::Error::other("the rejection notice is too long"));
            }
            let mut bytes = vec![0; length.into()];
            from.read_exact(&mut bytes).await?;
            *text = printable(&bytes);
        }
        Ok(Self(texts))
    }
}

fn printable(bytes: &[u8]) -> String {
    let shown = |byte: &u8| match byte {
        b' '..=b'~' => char::from(*byte),
        _ => '?',
    };
    bytes.iter().take(TEXT_MAX.into()).map(shown).collect()
}

#[derive(Default)]
pub(super) struct Rejections(BTreeMap<Token, (LinkPeer, Instant, Notice)>);

impl Rejections {
    /// Logs only a member's first notice, so that a member cannot flood the log.
    pub(super) fn record(&mut self, from: LinkPeer, notice: Notice, now: Instant) {
        if !self.0.contains_key(&from.token) {
            let [check, expected, found] = &notice.0;
            tracing::warn!(
                "Node {} rejects this node's evidence. Failed check: {check} (expected {expected}, found {found}).",
                from.token
            );
        }
        self.0.insert(from.token, (from, now, notice));
    }

    /// A link with this member shows that it admits this node.
    pub(super) fn withdraw(&mut self, token: Token) {
        self.0.remove(&token);
    }

    /// Drops notices that were not repeated, or whose sender has restarted or left.
    pub(super) fn prune(&mut self, now: Instant, is_registered: impl Fn(LinkPeer) -> bool) {
        self.0
            .retain(|_, (from, at, _)| now < *at + LIFETIME && is_registered(*from));
    }

    pub(super) fn list(&self) -> Vec<(Token, Notice)> {
        let notices = self.0.values();
        notices
            .map(|(from, _, notice)| (from.token, notice.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_wire::Incarnation;

    #[tokio::test]
    async fn a_received_notice_is_bounded_and_printable() {
        let escape = [&[0, 5][..], b"a\x1b[2J", &[0, 1, 0xff, 0, 0]].concat();
        let read = Notice::read(&mut &escape[..]).await.unwrap();
        assert_eq!(read.0, ["a?[2J", "?", ""]);
        for end in 0..escape.len() {
            assert!(Notice::read(&mut &escape[..end]).await.is_err(), "{end}");
        }
        let long = [&(TEXT_MAX + 1).to_be_bytes()[..], &[0; 4_096]].concat();
        assert!(Notice::read(&mut &long[..]).await.is_err());
        let cut = Notice::new("a", &"b".repeat(100_000), "c");
        assert_eq!(Notice::read(&mut &cut.encode()[..]).await.unwrap(), cut);
    }

    #[test]
    fn a_notice_that_is_not_repeated_expires() {
        let from = LinkPeer {
            token: Token(2),
            incarnation: Incarnation(1),
        };
        let (mut rejections, start) = (Rejections::default(), Instant::now());
        rejections.record(from, Notice::new("a", "b", "c"), start);
        rejections.prune(start + LIFETIME / 2, |_| true);
        assert_eq!(rejections.list().len(), 1);
        rejections.prune(start + LIFETIME, |_| true);
        assert_eq!(rejections.list(), []);
    }
}
