//! Reports an RPC endpoint that is unreachable, behind or on a reorganised chain.

use crate::driver::context::Context;
use crate::observe::messages::Severity;
use crate::observe::status::Trouble;

/// The endpoint has returned a view of block `found`, and the newest one so far is `known`.
pub(super) fn answered(cx: &Context, known: u64, found: u64) {
    cx.status.update(|status| {
        // An endpoint that was unreachable and now lags has not recovered.
        let lags = status.chain_trouble.is_some() && found < known;
        status.chain_trouble = lags.then(|| Trouble {
            public_text: "rpc_lags: the RPC endpoint shows an earlier block than before",
            whole: format!(
                "RPC {} is behind: expected block {known} or later, found block {found}. The node ignores it until it \
                 catches up",
                cx.config.rpc_shown()
            ),
        });
    });
}

pub(super) fn unreachable(cx: &Context, trouble: Trouble) {
    let text = format!(
        "the chain is unreachable: {}. A leader that is running keeps working, but restarts and transactions are paused",
        trouble.whole
    );
    let before = cx
        .status
        .update(|status| status.chain_trouble.replace(trouble));
    if before.is_none() {
        cx.say(Severity::Warn, &text);
    }
}

pub(super) fn reorganised(cx: &Context, block: u64, resent: usize) {
    let text = format!(
        "the chain was reorganised: block {block} was replaced; resending {resent} transaction(s) of this node"
    );
    cx.say(Severity::Warn, &text);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::testing::Fixture;

    #[test]
    fn an_outage_is_reported_once_and_lasts_until_the_endpoint_has_caught_up() {
        let node = Fixture::new();
        let trouble = || node.cx.status.read().chain_trouble.map(|t| t.public_text);
        answered(&node.cx, 10, 9);
        assert_eq!(trouble(), None);
        for _ in 0..2 {
            let (public_text, whole) = ("timeout", String::new());
            unreachable(&node.cx, Trouble { public_text, whole });
        }
        assert_eq!(node.lines_with("unreachable"), 1);
        answered(&node.cx, 10, 9);
        assert!(trouble().unwrap().starts_with("rpc_lags"));
        answered(&node.cx, 10, 10);
        assert_eq!(trouble(), None);
    }
}
