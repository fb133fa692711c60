//! Formats the prompt's responses. Scripts depend on their exact text. Amounts are printed from whole watt-hours, never
//! from floating-point fields.

use std::collections::VecDeque;
use std::fmt::Write;
use synod_api::types::{
    Balances, ClockView, Member, Members, Status, Trade, TradeStatus, TradesPage,
};
use synod_wire::Wh;
use synod_wire::terms::quoted;

const BANNER_WIDTH: usize = 50;
const STATUS_WIDTH: usize = 40;
/// Newest trades that `history` lists.
const NEWEST_MAX: usize = 5;

/// What a prompt begins with. What the node's evidence is worth stands in it as soon as it is known.
pub(crate) fn banner(node: u64, attestation: &str) -> String {
    let line = "=".repeat(BANNER_WIDTH);
    let worth = if attestation.is_empty() {
        String::new()
    } else {
        format!("\n  {attestation}")
    };
    format!("{line}\n  ENERGY TRADING NODE {node}{worth}\n  Type 'help' for commands\n{line}")
}

/// The line that `help` adds at a prompt that has this command.
pub(crate) const JOIN_HELP: &str =
    "\n  join       - Form a cluster with other machines: join new | <class code> | none";

/// Lists the commands, one on each line.
pub(crate) fn help(several: bool) -> String {
    const WORDS: &[(&str, &str)] = &[
        ("help", "Show this list"),
        (
            "status",
            "Show role, leader, balance, nodes, store, gas and anchor",
        ),
        ("put", "Set a key: put <key> <value>"),
        ("get", "Read keys: get <key> [--prefix]"),
        ("del", "Delete keys: del <key> [--prefix]"),
        ("balance", "Show this node's balance"),
        (
            "sell",
            "Sell credits: sell <node_id> <amount> [at <price>] [for <note>]",
        ),
        (
            "buy",
            "Buy credits: buy <node_id> <amount> [at <price>] [for <note>]",
        ),
        ("pending", "List this node's pending trades"),
        (
            "accept",
            "Accept an offer from another node: accept <trade>",
        ),
        (
            "reject",
            "Reject an offer from another node: reject <trade>",
        ),
        ("cancel", "Withdraw an offer of this node: cancel <trade>"),
        ("nodes", "List the known nodes"),
        ("history", "Show this node's latest trades"),
        ("election", "Force a leader election"),
        (
            "increment",
            "Add to the replicated counter: increment [count]",
        ),
        ("counter", "Show this node's value of the counter"),
    ];
    const QUIT: (&str, &str) = ("quit", "Stop this node; it keeps its token and credits");
    const QUIT_ALL: (&str, &str) = (
        "quit",
        "Stop all nodes and the chain; their data is deleted unless --data-dir was given",
    );
    const OF_SEVERAL: &[(&str, &str)] = &[
        ("use", "Switch the prompt to another node: use <node_id>"),
        ("kill", "Crash a node with SIGKILL: kill <node_id>"),
        ("start", "Restart a stopped node: start <node_id>"),
        ("pause", "Freeze a node with SIGSTOP: pause <node_id>"),
        ("resume", "Let a paused node continue: resume <node_id>"),
        ("lie", "Make a node sign two histories: lie <node_id>"),
        ("partition", "Split the network: partition 1 | 2 3"),
        ("loss", "Lose packets between nodes: loss <percent>"),
        (
            "delay",
            "Delay packets: delay <ms> [from <node_id> to <node_id>]",
        ),
        ("heal", "End the partition, loss and delays"),
    ];
    let (quit, more) = match several {
        true => (QUIT_ALL, OF_SEVERAL),
        false => (QUIT, &[][..]),
    };
    let mut text = "Available Commands:".to_owned();
    for (name, what) in WORDS.iter().chain([&quit]).chain(more) {
        line(&mut text, &format!("  {name:<10} - {what}"));
    }
    text
}

/// What `status` shows; balance and clock are missing while the node is muted, with the reason.
pub(crate) struct StatusBlock<'a> {
    pub node: u64,
    pub status: &'a Status,
    /// Further lines.
    pub details: &'a [String],
    pub members: &'a Members,
    pub balances: Result<&'a Balances, &'a str>,
    pub clock: Result<&'a ClockView, &'a str>,
}

/// The block of `status`.
pub(crate) fn status(block: &StatusBlock<'_>) -> String {
    let ruler = "=".repeat(STATUS_WIDTH);
    let StatusBlock { node, status, .. } = block;
    let role = if status.is_leader {
        "COORDINATOR"
    } else {
        "FOLLOWER"
    };
    let coordinator = match status.leader_token {
        // The contract still names a leader that has stepped down.
        Some(leader) if leader == *node && !status.is_leader => "none".to_owned(),
        Some(leader) if failed(block.members, leader) => format!("none (Node {leader} failed)"),
        Some(leader) => format!("Node {leader}"),
        None => "none".to_owned(),
    };
    let unknown = |why: &str| format!("unknown ({why})");
    let balance = match block.balances {
        Ok(balances) => Wh(balances.balance_wh).with_unit(),
        Err(why) => unknown(why),
    };
    let (clock, buffered) = match block.clock {
        Ok(clock) => (vector(clock), clock.buffered.to_string()),
        Err(why) => (unknown(why), unknown(why)),
    };
    let mut text = format!("{ruler}\n  NODE STATUS - Node {node}\n{ruler}");
    line(&mut text, &format!("  Role: {role}"));
    line(&mut text, &format!("  Coordinator: {coordinator}"));
    line(&mut text, &format!("  Balance: {balance}"));
    let active = active(block.members);
    line(&mut text, &format!("  Active Nodes: {active:?}"));
    line(&mut text, &format!("  Vector Clock: {clock}"));
    line(&mut text, &format!("  Buffered Messages: {buffered}"));
    for detail in block.details {
        line(&mut text, &format!("  {detail}"));
    }
    if status.phase != "serving" || coordinator.starts_with("none") {
        let (phase, why) = (status.phase.replace('_', " "), &status.summary);
        line(&mut text, &format!("  Phase: {phase} ({why})"));
    }
    // for ever: what was given up then is in no log
    if let Some(told) = synod_command::status::recoveries(status.recoveries) {
        line(&mut text, &format!("  Recoveries: {told}"));
    }
    line(&mut text, &ruler);
    text
}

fn failed(members: &Members, token: u64) -> bool {
    let found = members.members.iter().find(|m| m.token_id == token);
    found.is_none_or(|m| m.state == "FAILED")
}

/// `[1:4, 2:7]`.
fn vector(clock: &ClockView) -> String {
    let entry = |(token, sequence)| format!("{token}:{sequence}");
    let entries: Vec<String> = clock.clock.iter().map(entry).collect();
    format!("[{}]", entries.join(", "))
}

/// The nodes that are reachable. A suspected node counts until it has failed.
fn active(members: &Members) -> Vec<u64> {
    let heard = |m: &&Member| ["SELF", "ALIVE", "SUSPECTED"].contains(&m.state.as_str());
    let active = members.members.iter().filter(heard);
    active.map(|m| m.token_id).collect()
}

/// The line of `balance`.
pub(crate) fn balance(balances: &Balances) -> String {
    format!("Balance: {}", Wh(balances.balance_wh).with_unit())
}

/// The list of `nodes`, as this node sees them; `killed` are those that this prompt's own hands have stopped.
pub(crate) fn nodes(members: &Members, killed: &[u64]) -> String {
    let mut text = "Known Nodes:".to_owned();
    for member in &members.members {
        let state = member.state.to_lowercase();
        let known = match state.as_str() {
            _ if member.left => "left",
            "self" | "alive" => "active",
            other => other,
        };
        let words = [
            (state == "self").then_some("self"),
            member.is_leader.then_some("coordinator"),
            Some(known),
            killed.contains(&member.token_id).then_some("killed"),
        ];
        let words: Vec<&str> = words.into_iter().flatten().collect();
        let (node, words) = (member.token_id, words.join(", "));
        line(&mut text, &format!("  Node {node} ({words})"));
    }
    text
}

/// The trades of one node, gathered page by page.
#[derive(Debug, Default)]
pub(crate) struct History {
    node: u64,
    completed: u64,
    pending: usize,
    newest: VecDeque<Trade>,
}

impl History {
    pub(crate) fn of(node: u64) -> Self {
        Self {
            node,
            ..Self::default()
        }
    }

    /// The next page, oldest first; undecided trades are in each.
    pub(crate) fn take(&mut self, page: TradesPage) {
        let node = self.node;
        let ours = |trade: &&Trade| trade.payer == node || trade.payee == node;
        self.pending = page.open.iter().filter(ours).count();
        for trade in page.trades {
            if trade.status != TradeStatus::Settled || !ours(&&trade) {
                continue;
            }
            self.completed += 1;
            self.newest.push_back(trade);
            if self.newest.len() > NEWEST_MAX {
                self.newest.pop_front();
            }
        }
    }
}

/// The answer to `history`; the newest trade is the last line.
pub(crate) fn history(balances: &Balances, history: &History) -> String {
    let (node, completed, pending) = (history.node, history.completed, history.pending);
    let mut text = format!("ENERGY LEDGER - Node {node}");
    let balance = Wh(balances.balance_wh).with_unit();
    line(&mut text, &format!("  Energy Balance: {balance}"));
    line(&mut text, &format!("  Completed Trades: {completed}"));
    line(&mut text, &format!("  Pending Trades: {pending}"));
    for trade in &history.newest {
        line(&mut text, &format!("    {}", deal(node, trade)));
    }
    text
}

/// The answer to `pending`: what is undecided, and what can be done about it.
pub(crate) fn pending(balances: &Balances, open: &[Trade]) -> String {
    let node = balances.token_id;
    let ours = open.iter().filter(|t| t.payer == node || t.payee == node);
    let mut text = format!("Reserved: {}", Wh(balances.reserved_wh).with_unit());
    for trade in ours {
        let (id, what) = (&trade.id, deal(node, trade));
        let next = match (trade.asks_you, &trade.reason) {
            (true, _) => format!("needs your answer: accept {id}, or reject {id}"),
            (false, Some(why)) => format!("{why}; waiting for the commit"),
            (false, None) if trade.status == TradeStatus::Confirmed => {
                "accepted; waiting for the commit".to_owned()
            }
            (false, None) if trade.proposer == node => {
                format!("no answer yet; withdraw it with: cancel {id}")
            }
            (false, None) => "no answer yet".to_owned(),
        };
        line(&mut text, &format!("  {id}  {what} ({next})"));
    }
    text
}

/// Describes a trade from the side of `node`.
fn deal(node: u64, trade: &Trade) -> String {
    let amount = Wh(trade.amount_wh).with_unit();
    let price = trade.price.iter().map(|price| format!(" at {price}"));
    let note = trade
        .note
        .iter()
        .map(|note| format!(", note {}", quoted(note)));
    let terms: String = price.chain(note).collect();
    match trade.payer == node {
        true => format!("SELL {amount} to Node {}{terms}", trade.payee),
        false => format!("BUY {amount} from Node {}{terms}", trade.payer),
    }
}

fn line(text: &mut String, line: &str) {
    // writing to a String cannot fail
    let _ = write!(text, "\n{line}");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(token_id: u64, state: &str, is_leader: bool) -> Member {
        Member {
            token_id,
            state: state.to_owned(),
            is_leader,
            ..Member::default()
        }
    }

    fn members() -> Members {
        Members {
            members: vec![
                member(1, "SELF", false),
                member(2, "SUSPECTED", false),
                member(3, "ALIVE", true),
                member(4, "FAILED", false),
                member(5, "UNKNOWN", false),
                Member {
                    left: true,
                    ..member(6, "UNKNOWN", false)
                },
            ],
            ..Members::default()
        }
    }

    fn balances(wh: u64) -> Balances {
        Balances {
            balance_wh: wh,
            ..Balances::default()
        }
    }

    /// `payer` pays `payee`: the payer gives its energy away, so it is the one that sells.
    fn trade(payer: u64, payee: u64, wh: u64, status: TradeStatus) -> Trade {
        Trade {
            payer,
            payee,
            amount_wh: wh,
            status,
            ..Trade::default()
        }
    }

    #[test]
    fn banner_shows_the_attestation_verdict() {
        assert_eq!(
            banner(1, ""),
            "==================================================\n  ENERGY TRADING NODE 1\n  Type 'help' for \
             commands\n=================================================="
        );
        assert_eq!(
            banner(12, "SIMULATED under root 01ab…: consistent"),
            "==================================================\n  ENERGY TRADING NODE 12\n  SIMULATED under root \
             01ab…: consistent\n  Type 'help' for commands\n=================================================="
        );
    }

    #[test]
    fn help_lists_multi_node_commands_only_with_several_nodes() {
        let alone = "\
Available Commands:
  help       - Show this list
  status     - Show role, leader, balance, nodes, store, gas and anchor
  put        - Set a key: put <key> <value>
  get        - Read keys: get <key> [--prefix]
  del        - Delete keys: del <key> [--prefix]
  balance    - Show this node's balance
  sell       - Sell credits: sell <node_id> <amount> [at <price>] [for <note>]
  buy        - Buy credits: buy <node_id> <amount> [at <price>] [for <note>]
  pending    - List this node's pending trades
  accept     - Accept an offer from another node: accept <trade>
  reject     - Reject an offer from another node: reject <trade>
  cancel     - Withdraw an offer of this node: cancel <trade>
  nodes      - List the known nodes
  history    - Show this node's latest trades
  election   - Force a leader election
  increment  - Add to the replicated counter: increment [count]
  counter    - Show this node's value of the counter
  quit       - ";
        let one = "Stop this node; it keeps its token and credits";
        assert_eq!(help(false), format!("{alone}{one}"));
        let several =
            "Stop all nodes and the chain; their data is deleted unless --data-dir was given
  use        - Switch the prompt to another node: use <node_id>
  kill       - Crash a node with SIGKILL: kill <node_id>
  start      - Restart a stopped node: start <node_id>
  pause      - Freeze a node with SIGSTOP: pause <node_id>
  resume     - Let a paused node continue: resume <node_id>
  lie        - Make a node sign two histories: lie <node_id>
  partition  - Split the network: partition 1 | 2 3
  loss       - Lose packets between nodes: loss <percent>
  delay      - Delay packets: delay <ms> [from <node_id> to <node_id>]
  heal       - End the partition, loss and delays";
        assert_eq!(help(true), format!("{alone}{several}"));
    }

    #[test]
    fn undecided_trade_shows_what_to_do_next() {
        let one = |id: &str, payer, payee, proposer, asks_you| Trade {
            id: id.to_owned(),
            proposer,
            asks_you,
            ..trade(payer, payee, 2_500, TradeStatus::Open)
        };
        let open = [
            one("1-1-3", 1, 2, 1, false),
            one("2-1-4", 1, 2, 2, true),
            one("2-1-5", 2, 3, 2, false),
        ];
        let balances = Balances {
            token_id: 1,
            reserved_wh: 2_500,
            ..balances(0)
        };
        assert_eq!(
            pending(&balances, &open),
            "Reserved: 2.5 credits\n  \
             1-1-3  SELL 2.5 credits to Node 2 (no answer yet; withdraw it with: cancel 1-1-3)\n  \
             2-1-4  SELL 2.5 credits to Node 2 (needs your answer: accept 2-1-4, or reject 2-1-4)"
        );
    }

    #[test]
    fn status_block_keeps_its_format() {
        let clock = ClockView {
            clock: [(1, 4), (2, 7)].into(),
            buffered: 2,
            ..ClockView::default()
        };
        let mut status = Status {
            is_leader: false,
            leader_token: Some(3),
            phase: "serving".to_owned(),
            ..Status::default()
        };
        let shown = |status: &Status, readable: bool| {
            let balances = balances(77_500);
            super::status(&StatusBlock {
                node: 1,
                status,
                details: &[],
                members: &members(),
                balances: if readable {
                    Ok(&balances)
                } else {
                    Err("muted")
                },
                clock: if readable { Ok(&clock) } else { Err("muted") },
            })
        };
        let block = "\
========================================
  NODE STATUS - Node 1
========================================
  Role: FOLLOWER
  Coordinator: Node 3
  Balance: 77.5 credits
  Active Nodes: [1, 2, 3]
  Vector Clock: [1:4, 2:7]
  Buffered Messages: 2
========================================";
        assert_eq!(shown(&status, true), block);
        status.is_leader = true;
        status.leader_token = Some(1);
        let leading = block
            .replace("FOLLOWER", "COORDINATOR")
            .replace("Coordinator: Node 3", "Coordinator: Node 1");
        assert_eq!(shown(&status, true), leading);
        status.is_leader = false;
        assert!(shown(&status, true).contains("Role: FOLLOWER\n  Coordinator: none\n"));
        status.recoveries = 2;
        let recoveries = synod_command::status::recoveries(2).unwrap();
        assert!(shown(&status, true).contains(&format!("  Recoveries: {recoveries}\n=")));
        status.recoveries = 0;
        status.leader_token = None;
        status.phase = "waiting_for_gas".to_owned();
        status.summary = "needs ether".to_owned();
        let lost = "\
========================================
  NODE STATUS - Node 1
========================================
  Role: FOLLOWER
  Coordinator: none
  Balance: unknown (muted)
  Active Nodes: [1, 2, 3]
  Vector Clock: unknown (muted)
  Buffered Messages: unknown (muted)
  Phase: waiting for gas (needs ether)
========================================";
        assert_eq!(shown(&status, false), lost);
    }

    #[test]
    fn balance_and_nodes_keep_their_format() {
        assert_eq!(balance(&balances(100_000)), "Balance: 100 credits");
        assert_eq!(balance(&balances(1_000)), "Balance: 1 credit");
        assert_eq!(balance(&balances(1)), "Balance: 0.001 credits");
        let list = "\
Known Nodes:
  Node 1 (self, active)
  Node 2 (suspected)
  Node 3 (coordinator, active)
  Node 4 (failed, killed)
  Node 5 (unknown)
  Node 6 (left)";
        assert_eq!(nodes(&members(), &[4]), list);
    }

    #[test]
    fn history_shows_each_side_its_own_view() {
        use TradeStatus::{Expired, Open, Refused, Settled};
        let page = TradesPage {
            trades: vec![
                trade(1, 2, 30_000, Settled),
                trade(3, 1, 2_500, Settled),
                trade(1, 2, 999_000, Refused),
                trade(2, 3, 7_000, Settled),
                trade(1, 3, 5_000, Expired),
            ],
            open: vec![trade(2, 1, 1_000, Open), trade(2, 3, 1_000, Open)],
            ..TradesPage::default()
        };
        let told = |node: u64, wh: u64| {
            let mut history = History::of(node);
            history.take(page.clone());
            super::history(&balances(wh), &history)
        };
        let first = "\
ENERGY LEDGER - Node 1
  Energy Balance: 72.5 credits
  Completed Trades: 2
  Pending Trades: 1
    SELL 30 credits to Node 2
    BUY 2.5 credits from Node 3";
        assert_eq!(told(1, 72_500), first);
        let second = "\
ENERGY LEDGER - Node 2
  Energy Balance: 123 credits
  Completed Trades: 2
  Pending Trades: 2
    BUY 30 credits from Node 1
    SELL 7 credits to Node 3";
        assert_eq!(told(2, 123_000), second);
    }

    #[test]
    fn history_keeps_the_five_newest_of_many_pages_and_counts_all() {
        let mut history = History::of(1);
        for page in 0..3 {
            let trades = (1..=4)
                .map(|n| trade(1, 2, (page * 4 + n) * 1_000, TradeStatus::Settled))
                .collect();
            history.take(TradesPage {
                trades,
                ..TradesPage::default()
            });
        }
        let text = super::history(&balances(0), &history);
        assert!(text.contains("  Completed Trades: 12\n"), "{text}");
        let listed: Vec<&str> = text.lines().skip(4).collect();
        let expected: Vec<String> = (8..=12)
            .map(|n| format!("    SELL {n} credits to Node 2"))
            .collect();
        assert_eq!(listed, expected);
    }
}
