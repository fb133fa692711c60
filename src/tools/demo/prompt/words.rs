//! Parses a line typed at the prompt into a command. Scripts depend on the wording of its messages.

mod experiment;
mod money;
mod store;

use crate::class::ClassCode;
pub(crate) use experiment::Experiment;
use experiment::one_node;
use money::{has_decimals, resembles_price};
pub(crate) use store::StoreCommand;
use synod_api::client::Decision;
use synod_input::value;
use synod_wire::terms::{BadLine, Note, Price};
use synod_wire::trade::Side;
use synod_wire::{Terms, TradeId, Wh};

/// The longest line, in bytes. It has room for a trade with the longest note.
pub(crate) const LINE_LEN_MAX: usize = 512;
/// Longest word that an error repeats, in characters.
const WORD_SHOWN_MAX: usize = 40;

/// What somebody wants.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "there is one command at a time")]
pub(crate) enum Command {
    /// An empty line.
    Nothing,
    Help,
    Status,
    Balance,
    Trade {
        side: Side,
        with: u64,
        amount: Wh,
        terms: Terms,
    },
    /// A decision about an open trade.
    Say {
        id: TradeId,
        word: Decision,
    },
    /// Undecided trades.
    Pending,
    Nodes,
    History,
    Election,
    /// Add this much to the counter.
    Increment(u64),
    Counter,
    Store(StoreCommand),
    /// Move to another cluster. The supervisor parses the argument.
    Join(String),
    Quit,
    /// Talk to this node from now on.
    Use(u64),
    Experiment(Experiment),
}

/// Where a line was typed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    /// At this node's prompt.
    pub node: u64,
    /// This prompt has processes in its hands: `use` and the experiments are commands.
    pub several: bool,
}

/// Why a line is no command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Misunderstood {
    #[error("Unknown command: {0}. Type 'help' for commands.")]
    Unknown(String),
    #[error(
        "'{word}' works only at the prompt of synod up. This prompt controls node {node} only. To start another \
         node, run `synod node <node_id>` in another terminal."
    )]
    OnlyOfSeveral { word: &'static str, node: u64 },
    #[error(
        "Only these commands work here: kill, start, pause, resume, lie, partition, loss, delay and heal."
    )]
    NoExperiment,
    #[error("Error: node {0} is on two sides. List each node once, such as: partition 1 | 2 3")]
    OnTwoSides(u64),
    #[error("Error: {0:?} is not a loss rate. Write a whole percentage from 0 to 100, such as 20.")]
    NoPercentage(String),
    #[error(
        "Error: {0:?} is not a delay. Write milliseconds from 0 to 60000, such as 200, or add a unit: 1.5s"
    )]
    NoDelay(String),
    #[error("Error: a node sends nothing to itself. Name two different nodes.")]
    SameNode,
    #[error("Error: {0:?} is not a count. Write a whole number above 0, such as 5.")]
    NoCount(String),
    #[error("Error: the line is not valid UTF-8. Use synod kv for binary keys and values.")]
    NotText,
    #[error("Usage: {0}")]
    Usage(&'static str),
    #[error("Cannot trade with yourself")]
    Yourself,
    #[error("Error: {0:?} is not a node id. Write a number, such as 2.")]
    NoNode(String),
    #[error(
        "Error: {0:?} is not an amount. Write credits with at most three decimals, such as 2.5 (1 credit is 1 kWh)."
    )]
    NoAmount(String),
    #[error("Error: {0:?} is not a trade id. Write an id such as 1-1-3; 'pending' lists them.")]
    NoTrade(String),
    #[error(
        "Error: {0:?} is not a price. Write a number above 0 with at most nine decimals and no currency, such as: \
         at 4.20"
    )]
    NoPrice(String),
    #[error("Error: {0}")]
    NoNote(#[from] BadLine),
    #[error(
        "Error: the comma in {0:?} could mark decimals or thousands. Write 1000 without a separator, and 1.5 with \
         a point."
    )]
    Comma(String),
    #[error(
        "Error: \"at {0}\" could be the price or part of the note. Put the price last (for January at 4.20), or put \
         the note in quotes."
    )]
    PriceInNote(String),
    #[error(
        "Error: {0:?} looks like a price, but \"for\" starts a note. Write the total price after \"at\" (at 4.20), \
         or put the note in quotes."
    )]
    PriceAsNote(String),
    #[error(
        "Error: {0:?} in the note looks like a second price. Write only the total price after \"at\", and put the \
         note in quotes."
    )]
    TwoPrices(String),
    #[error(
        "Error: the point in {0} could mark decimals or thousands. Write {0}0 for decimals, or leave the point out."
    )]
    Point(String),
    #[error("Error: cannot trade {0} credits. The amount must be above 0.")]
    NotPositive(String),
    #[error("Error: the line is longer than {LINE_LEN_MAX} bytes. Shorten it.")]
    TooLong(usize),
}

const SELL: &str = "sell <node_id> <amount> [at <price>] [for <note>]";
const BUY: &str = "buy <node_id> <amount> [at <price>] [for <note>]";
/// Units that may follow an amount. One credit is one kilowatt-hour.
const UNITS: [&str; 3] = ["credits", "credit", "kwh"];

/// Letter case matters only in a note. The whole line, and any value in it, may be in quotes.
pub(crate) fn parse(line: &str, place: Origin) -> Result<Command, Misunderstood> {
    if line.len() > LINE_LEN_MAX {
        return Err(Misunderstood::TooLong(line.len()));
    }
    let mut words = value(line).split_whitespace();
    let Some(name) = words.next().map(synod_input::word) else {
        return Ok(Command::Nothing);
    };
    let rest: Vec<&str> = words.collect();
    let alone = |usage, command| match rest[..] {
        [] => Ok(command),
        _ => Err(Misunderstood::Usage(usage)),
    };
    let needs_up = |word| match place.several {
        true => Ok(()),
        false => Err(Misunderstood::OnlyOfSeveral {
            word,
            node: place.node,
        }),
    };
    if let Some((word, arguments)) = experiment::COMMANDS.iter().find(|(word, _)| *word == name) {
        needs_up(*word)?;
        return arguments(&rest).map(Command::Experiment);
    }
    match name.as_str() {
        "help" => alone("help", Command::Help),
        "status" => alone("status", Command::Status),
        "balance" => alone("balance", Command::Balance),
        "sell" => trade(SELL, Side::Sell, line, &rest, place.node),
        "buy" => trade(BUY, Side::Buy, line, &rest, place.node),
        "accept" => say("accept <trade>", Decision::Accept, &rest),
        "reject" => say("reject <trade>", Decision::Reject, &rest),
        "cancel" => say("cancel <trade>", Decision::Cancel, &rest),
        "pending" => alone("pending", Command::Pending),
        "nodes" => alone("nodes", Command::Nodes),
        "history" => alone("history", Command::History),
        "election" => alone("election", Command::Election),
        "quit" | "exit" | "q" => alone("quit", Command::Quit),
        "increment" => count(&rest).map(Command::Increment),
        "counter" => alone("counter", Command::Counter),
        "put" | "get" | "del" => store::parse(&name, value(line)).map(Command::Store),
        "use" => needs_up("use").and(one_node("use <node_id>", &rest).map(Command::Use)),
        "join" if rest.is_empty() => Err(Misunderstood::Usage("join new | <class code> | none")),
        "join" => Ok(Command::Join(rest.join(" "))),
        _ if value(line).parse::<ClassCode>().is_ok() => Ok(Command::Join(value(line).to_owned())),
        name => Err(Misunderstood::Unknown(shown(name))),
    }
}

/// Parses a line from the web console, which may run only experiments.
pub(crate) fn parse_experiment(line: &str) -> Result<Experiment, Misunderstood> {
    let place = Origin {
        node: 0,
        several: true,
    };
    match parse(line, place) {
        Ok(Command::Experiment(experiment)) => Ok(experiment),
        Ok(_) | Err(Misunderstood::Unknown(_)) => Err(Misunderstood::NoExperiment),
        Err(why) => Err(why),
    }
}

/// Reads nothing, `5` or `by 5`. The node checks the upper limit.
fn count(words: &[&str]) -> Result<u64, Misunderstood> {
    let number = match words {
        [] => return Ok(1),
        [number] => number,
        [by, number] if is(by, "by") => number,
        _ => return Err(Misunderstood::Usage("increment [count]")),
    };
    let count = synod_input::integer(number).ok().filter(|count| *count > 0);
    count.ok_or_else(|| Misunderstood::NoCount(shown(number)))
}

fn trade(
    usage: &'static str,
    side: Side,
    line: &str,
    words: &[&str],
    here: u64,
) -> Result<Command, Misunderstood> {
    let [with, credits, more @ ..] = without_node(words) else {
        return Err(Misunderstood::Usage(usage));
    };
    let more = match more {
        [unit, rest @ ..] if UNITS.iter().any(|known| is(unit, known)) => rest,
        _ => more,
    };
    let terms = terms(usage, line, more)?;
    let with = node(with)?;
    if with == here {
        return Err(Misunderstood::Yourself);
    }
    Ok(Command::Trade {
        side,
        with,
        amount: amount(credits)?,
        terms,
    })
}

/// Reads `at 4.20` and `for January, roof`. Both are optional, and may come in either order.
fn terms(usage: &'static str, line: &str, words: &[&str]) -> Result<Terms, Misunderstood> {
    let price_leads = words.first().is_some_and(|word| is(word, "at"));
    let (price, words) = match words {
        [at, number, rest @ ..] if is(at, "at") => (Some(price(number)?), rest),
        [rest @ .., at, number] if is(at, "at") && resembles_price(number) => {
            (Some(price(number)?), rest)
        }
        _ => (None, words),
    };
    let note = match words {
        [] => Note::default(),
        [word, note @ ..] if is(word, "for") && !note.is_empty() => {
            let text = note.join(" ");
            let quoted = value(&text) != text;
            // Without this check, `for January at 4.20 EUR` would settle without a price.
            let mut pairs = note.iter().zip(note.iter().skip(1));
            let next = pairs.find(|(at, number)| is(at, "at") && resembles_price(number));
            let mut later = note.iter().skip_while(|word| !is(word, "at"));
            let inside = next.map(|(_, number)| number);
            let inside = inside.or_else(|| later.find(|word| has_decimals(word)));
            if let Some(number) = inside.filter(|_| price.is_none() && !quoted) {
                return Err(Misunderstood::PriceInNote(shown(number)));
            }
            let sum = match (&price, price_leads) {
                (None, _) => money::sums(note).next(),
                (Some(_), true) => money::after_price(note),
                (Some(_), false) => money::before_price(note),
            };
            if let Some(number) = sum.filter(|_| !quoted) {
                return Err(match price {
                    None => Misunderstood::PriceAsNote(shown(number)),
                    Some(_) => Misunderstood::TwoPrices(shown(number)),
                });
            }
            // Quotes keep the spaces between the words.
            let typed = span(line, note).filter(|_| quoted);
            Note::from_line(value(typed.unwrap_or(&text)))?
        }
        _ => return Err(Misunderstood::Usage(usage)),
    };
    Ok(Terms {
        price,
        note,
        name: None,
    })
}

/// The part of `line` from the first to the last of `words`, which are slices of it.
fn span<'a>(line: &'a str, words: &[&str]) -> Option<&'a str> {
    let offset = |word: &str| word.as_ptr().addr().checked_sub(line.as_ptr().addr());
    let (first, last) = (words.first()?, words.last()?);
    line.get(offset(first)?..offset(last)? + last.len())
}

fn amount(word: &str) -> Result<Wh, Misunderstood> {
    let text = synod_input::word(word);
    let number = UNITS.iter().find_map(|unit| text.strip_suffix(unit));
    let number = number.unwrap_or(&text);
    let magnitude = number.strip_prefix('-');
    match decimal(magnitude.unwrap_or(number))?.parse() {
        Ok(Wh(wh)) if wh > 0 && magnitude.is_none() => Ok(Wh(wh)),
        Ok(_) => Err(Misunderstood::NotPositive(shown(number))),
        Err(_) => Err(Misunderstood::NoAmount(shown(word))),
    }
}

fn price(word: &str) -> Result<Price, Misunderstood> {
    let number = decimal(value(word))?;
    let price = Price::from_decimal(&number).ok_or_else(|| Misunderstood::NoPrice(shown(word)))?;
    match money::may_be_thousands(&number) {
        true => Err(Misunderstood::Point(number)),
        false => Ok(price),
    }
}

/// Rewrites `2,5` and `.5` in the strict form that amounts and prices parse.
fn decimal(text: &str) -> Result<String, Misunderstood> {
    if let Some((whole, fraction)) = text.split_once(',')
        && fraction.len() == 3
        && whole.parse::<u64>().is_ok_and(|whole| whole > 0)
    {
        return Err(Misunderstood::Comma(shown(text)));
    }
    let zero = if text.starts_with(['.', ',']) {
        "0"
    } else {
        ""
    };
    Ok(format!("{zero}{}", text.replacen(',', ".", 1)))
}

fn say(usage: &'static str, word: Decision, words: &[&str]) -> Result<Command, Misunderstood> {
    let [id] = words else {
        return Err(Misunderstood::Usage(usage));
    };
    let parsed = value(id).parse();
    let id = parsed.map_err(|_| Misunderstood::NoTrade(shown(id)))?;
    Ok(Command::Say { id, word })
}

/// Drops the first word of `node 2`.
fn without_node<'a>(words: &'a [&'a str]) -> &'a [&'a str] {
    match words {
        [first, rest @ ..] if is(first, "node") => rest,
        _ => words,
    }
}

/// Reads `2` or `node2`. The digits are checked first, because `u64` also accepts a plus sign.
fn node(word: &str) -> Result<u64, Misunderstood> {
    let text = synod_input::word(word);
    let text = text.strip_prefix("node").unwrap_or(&text);
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    let number = text.parse().ok().filter(|_| digits);
    number.ok_or_else(|| Misunderstood::NoNode(shown(word)))
}

fn is(word: &str, keyword: &str) -> bool {
    word.eq_ignore_ascii_case(keyword)
}

fn shown(word: &str) -> String {
    let plain = |c: char| if c.is_control() { '?' } else { c };
    word.chars().take(WORD_SHOWN_MAX).map(plain).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const UP: Origin = Origin {
        node: 1,
        several: true,
    };
    const ALONE: Origin = Origin {
        node: 1,
        several: false,
    };

    fn trade(side: Side, with: u64, wh: u64) -> Command {
        priced(side, with, wh, Terms::default())
    }

    fn priced(side: Side, with: u64, wh: u64, terms: Terms) -> Command {
        let amount = Wh(wh);
        Command::Trade {
            side,
            with,
            amount,
            terms,
        }
    }

    fn terms(price: &str, note: &str) -> Terms {
        Terms {
            price: Price::from_decimal(price),
            note: Note::from_line(note).expect("a note"),
            name: None,
        }
    }

    fn reported(word: Decision) -> Command {
        let id = "1-2-3".parse().expect("an id");
        Command::Say { id, word }
    }

    #[test]
    fn every_command_parses() {
        for (line, command) in [
            ("", Command::Nothing),
            ("   \t ", Command::Nothing),
            ("help", Command::Help),
            ("  STATUS  ", Command::Status),
            ("Balance", Command::Balance),
            ("sell 2 30", trade(Side::Sell, 2, 30_000)),
            ("SELL  2\t2.5", trade(Side::Sell, 2, 2_500)),
            ("sell 2 0.001", trade(Side::Sell, 2, 1)),
            ("buy 3 10", trade(Side::Buy, 3, 10_000)),
            (
                "sell 2 1 AT 4.2 for January, Roof",
                priced(Side::Sell, 2, 1_000, terms("4.20", "January, Roof")),
            ),
            ("buy 2 1 for x", priced(Side::Buy, 2, 1_000, terms("", "x"))),
            ("accept 1-2-3", reported(Decision::Accept)),
            ("REJECT 1-2-3", reported(Decision::Reject)),
            ("cancel 1-2-3", reported(Decision::Cancel)),
            ("pending", Command::Pending),
            ("nodes", Command::Nodes),
            ("history", Command::History),
            ("election", Command::Election),
            ("quit", Command::Quit),
            ("exit", Command::Quit),
            ("q", Command::Quit),
            ("use 2", Command::Use(2)),
            ("kill 1", Command::Experiment(Experiment::Kill(1))),
            ("start 1", Command::Experiment(Experiment::Start(1))),
            ("increment", Command::Increment(1)),
            ("increment by 5", Command::Increment(5)),
            ("counter", Command::Counter),
        ] {
            assert_eq!(parse(line, UP), Ok(command), "{line:?}");
        }
    }

    #[test]
    fn documented_prompt_commands_exist() {
        let pages = [
            include_str!("../../../../docs/start/quick-start.md"),
            include_str!("../../../../docs/node/teacher.md"),
        ];
        let blocks = pages
            .iter()
            .flat_map(|page| page.split("<!-- prompt -->\n```text\n").skip(1));
        let lines = blocks.filter_map(|block| block.split("```").next());
        let lines: Vec<&str> = lines.flat_map(str::lines).collect();
        assert!(lines.len() > 10, "{lines:?}");
        for line in lines {
            assert!(parse(line, UP).is_ok(), "{line:?}");
        }
    }

    #[test]
    fn common_spellings_mean_the_same_as_the_strict_form() {
        for (typed, strict) in [
            ("sell 2 2,5", "sell 2 2.5"),
            ("sell 2 0,125", "sell 2 0.125"),
            ("sell 2 .5", "sell 2 0.5"),
            ("sell node2 1", "sell 2 1"),
            ("buy Node 2 1", "buy 2 1"),
            ("sell 2 1 kWh", "sell 2 1"),
            ("sell 2 1kWh at 3", "sell 2 1 at 3"),
            ("sell 2 30 credits for x", "sell 2 30 for x"),
            ("sell 2 1 at 4,20", "sell 2 1 at 4.20"),
            ("sell 2 1 for \"January\"", "sell 2 1 for January"),
            ("sell '2' \"1\" at '4'", "sell 2 1 at 4"),
            ("\u{feff}\"sell 2 1\" \r", "sell 2 1"),
            ("KILL node 3", "kill 3"),
            ("accept '1-2-3'", "accept 1-2-3"),
        ] {
            let expected = parse(strict, UP).expect(strict);
            assert_eq!(parse(typed, UP), Ok(expected), "{typed:?}");
        }
    }

    #[test]
    fn price_and_note_are_told_apart_in_either_order() {
        for (rest, price, note) in [
            ("for January at 4.20", "4.20", "January"),
            ("FOR \"tea at 5 pm\" AT 4,2", "4.20", "tea at 5 pm"),
            ("at 0,0275 for '4.20'", "0.0275", "4.20"),
            ("at 1.3750", "1.375", ""),
            ("for '4.20'", "", "4.20"),
            ("for lunch at noon", "", "lunch at noon"),
            ("for lunch at 12:30", "", "lunch at 12:30"),
            ("for \"dinner at 7\"", "", "dinner at 7"),
            ("for 'tea at 5 pm'", "", "tea at 5 pm"),
            ("at 4 for dinner at 7", "4", "dinner at 7"),
        ] {
            let expected = priced(Side::Sell, 2, 1_000, terms(price, note));
            assert_eq!(
                parse(&format!("sell 2 1 {rest}"), UP),
                Ok(expected),
                "{rest}"
            );
        }
    }

    #[test]
    fn a_note_is_any_one_line_and_quotes_keep_its_spaces() {
        let longest = "é".repeat(128);
        for (typed, note) in [
            ("say \"hi\"", "say \"hi\""),
            ("'\"hi\"'", "\"hi\""),
            ("-5 degrees", "-5 degrees"),
            ("=1+1 🌞", "=1+1 🌞"),
            ("a \t b", "a b"),
            ("\"a \t b\"", "a \t b"),
            (&longest, &longest),
        ] {
            let expected = priced(Side::Sell, 2, 1_000, terms("4", note));
            let line = format!(" sell 2 1 for {typed} at 4");
            assert_eq!(parse(&line, UP), Ok(expected), "{line}");
        }
        for typed in [&format!("{longest}x"), "a\u{1b}[2J", "'a\u{2028}b'"] {
            let found = parse(&format!("sell 2 1 for {typed}"), UP);
            assert!(matches!(found, Err(Misunderstood::NoNote(_))), "{found:?}");
        }
    }

    #[test]
    fn invalid_lines_are_rejected_with_the_cause() {
        use Misunderstood::{
            Comma, NoAmount, NoNode, NoPrice, NoTrade, NotPositive, PriceInNote, Usage,
        };
        for (line, expected) in [
            ("sell", Usage(SELL)),
            ("sell 2 3 4", Usage(SELL)),
            ("sell 2 3 MWh", Usage(SELL)),
            ("sell 2 3 for", Usage(SELL)),
            ("sell 2 3 for at 4", Usage(SELL)),
            ("buy 2", Usage(BUY)),
            ("buy 1 30", Misunderstood::Yourself),
            ("sell 2 3 at nothing", NoPrice("nothing".into())),
            ("sell 2 3 at $4.20", NoPrice("$4.20".into())),
            ("sell 2 3 for May at 4.20€", NoPrice("4.20€".into())),
            (
                "sell 2 3 for May at 4.205",
                Misunderstood::Point("4.205".into()),
            ),
            (
                "sell 2 10 for 4.20",
                Misunderstood::PriceAsNote("4.20".into()),
            ),
            ("sell 2 3 for May at 4.20 EUR", PriceInNote("4.20".into())),
            ("sell 2 3 for May at EUR 4.20", PriceInNote("4.20".into())),
            ("sell 2 3 for May at 4.2/kWh", PriceInNote("4.2/kWh".into())),
            ("sell 2 1,000", Comma("1,000".into())),
            ("sell two 30", NoNode("two".into())),
            ("sell +2 30", NoNode("+2".into())),
            ("sell -2 30", NoNode("-2".into())),
            (
                "use 18446744073709551616",
                NoNode("18446744073709551616".into()),
            ),
            ("sell 2 many", NoAmount("many".into())),
            ("sell 2 1e3", NoAmount("1e3".into())),
            ("sell 2 500Wh", NoAmount("500Wh".into())),
            ("buy 2 1.2345", NoAmount("1.2345".into())),
            ("sell 2 0.000", NotPositive("0.000".into())),
            ("sell 2 -50", NotPositive("-50".into())),
            ("accept", Usage("accept <trade>")),
            ("cancel 1-2", NoTrade("1-2".into())),
            ("increment 0", Misunderstood::NoCount("0".into())),
            ("status now", Usage("status")),
            ("quit 1", Usage("quit")),
            ("use", Usage("use <node_id>")),
            ("kill 1 2", Usage("kill <node_id>")),
        ] {
            assert_eq!(parse(line, UP), Err(expected), "{line:?}");
        }
    }

    #[test]
    fn error_lines_are_stable() {
        for (line, start) in [
            (
                "Dance 2",
                "Unknown command: dance. Type 'help' for commands.",
            ),
            ("sell 2", "Usage: sell <node_id> <amount>"),
            ("sell 1 30", "Cannot trade with yourself"),
            ("sell 2 many", "Error: "),
        ] {
            let found = parse(line, UP).expect_err(line).to_string();
            assert!(found.starts_with(start), "{found}");
        }
    }

    #[test]
    fn use_and_experiments_need_the_prompt_of_up() {
        for word in experiment::COMMANDS
            .map(|(word, _)| word)
            .into_iter()
            .chain(["use"])
        {
            for line in [format!("{word} 2"), word.to_owned()] {
                let expected = Misunderstood::OnlyOfSeveral { word, node: 1 };
                assert_eq!(parse(&line, ALONE), Err(expected));
            }
        }
    }

    #[test]
    fn input_line_and_its_echo_are_bounded() {
        let longest = format!("help{}", " ".repeat(LINE_LEN_MAX - 4));
        assert_eq!(parse(&longest, UP), Ok(Command::Help));
        let found = parse(&format!("{longest} "), UP);
        assert_eq!(found, Err(Misunderstood::TooLong(LINE_LEN_MAX + 1)));
        let Err(Misunderstood::Unknown(word)) = parse(&"x".repeat(LINE_LEN_MAX), UP) else {
            panic!("a command");
        };
        assert_eq!(word.len(), WORD_SHOWN_MAX);
        let found = parse("\u{1b}[31mred", UP).expect_err("no word");
        assert!(found.to_string().starts_with("Unknown command: ?[31mred."));
    }
}
