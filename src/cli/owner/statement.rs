//! `synod statement`: lists a node's settled trades, each with its log index and Merkle root.

use super::{node, signer};
use crate::args::{json_flag, switch};
use anyhow::{Context, ensure};
use clap::{ArgMatches, Command};
use serde::Serialize;
use std::io::{self, IsTerminal};
use synod_api::client::Method;
use synod_api::types::{Balances, Trade, TradeStatus, TradesPage};
use synod_attest::date::utc;
use synod_command::output;
use synod_command::progress::above;
use synod_wire::Wh;

/// Of a thousand trades each.
const PAGES_MAX: usize = 10_000;
/// The characters that start a formula, and their full-width forms.
const FORMULA_SIGNS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];
const COLUMNS: [&str; 10] = [
    "time", "trade", "type", "with", "credits", "balance", "price", "note", "index", "root",
];

pub(super) fn command() -> Command {
    node::place(Command::new("statement"))
        .about("List a node's settled trades, oldest first, with log index and Merkle root")
        .after_help(signer::help(
            "synod statement --node localhost:8081\n\
             synod statement --data-dir DIR --csv > trades.csv\n\
             synod statement --node https://node1.example --token 1 --contract ADDRESS --keystore owner.json",
        ))
        .arg(
            switch("csv", "Print CSV (RFC 4180). A note that looks like a formula gets a leading apostrophe"),
        )
        .arg(
            json_flag()
                .conflicts_with("csv")
                .help("Print one JSON object per line, with amounts in watt-hours"),
        )
}

pub(super) async fn run(args: &ArgMatches) -> anyhow::Result<()> {
    ensure!(
        args.contains_id("token") || !node::unsigned(args)?.has_fallbacks(),
        "a statement is one node's. Pass --token TOKEN_ID, or one address"
    );
    let (progress, mut read) = (crate::args::progress(args), 0);
    progress.say("fetching the node's trades");
    let balances: Balances = node::ask(args, &mut None, Method::GET, "/balances", "").await?;
    let (csv, json) = (args.get_flag("csv"), args.get_flag("json"));
    let is_terminal = io::stdout().is_terminal();
    let line = |cells: &[String]| match csv {
        true if is_terminal => output::plain(csv_line(cells).trim_end()) + "\n",
        true => csv_line(cells),
        false => output::plain(&cells.join("  ")) + "\n",
    };
    let mut rows = match json {
        true => String::new(),
        false => line(&COLUMNS.map(str::to_owned)),
    };
    let mut from = Some(0);
    for _ in 0..PAGES_MAX {
        let Some(next) = from else { return Ok(()) };
        let path = format!("/trades?from={next}&limit=1000");
        let page: TradesPage = node::ask(args, &mut None, Method::GET, &path, "").await?;
        for trade in &page.trades {
            let Some(row) = row(balances.token_id, trade)? else {
                continue;
            };
            let line = match json {
                true => json_line(&row)?,
                false => line(&row.cells()),
            };
            rows.push_str(&line);
        }
        // The command ends when its output is closed.
        above(|| output::write(&rows))?;
        rows.clear();
        read += page.trades.len() as u64;
        progress.step(read, page.total_trades, "trades read");
        ensure!(
            page.next > from || page.next.is_none(),
            "the node returned the same page of trades twice, so the statement is incomplete"
        );
        from = page.next;
    }
    anyhow::bail!("the statement stops after {PAGES_MAX} pages. Read the rest from GET /trades")
}

/// One record of RFC 4180, in which no cell is a formula.
fn csv_line(row: &[String]) -> String {
    let cells = row.iter().map(|cell| {
        // A spreadsheet may split the line at semicolons or tabs instead, even inside our quotes.
        let parts = cell.split_inclusive([';', '\t']);
        let cell: String = parts.map(without_formula).collect();
        match cell.contains([',', ';', '"', '\t', '\r', '\n']) || cell.trim() != cell {
            true => format!("\"{}\"", cell.replace('"', "\"\"")),
            false => cell,
        }
    });
    cells.collect::<Vec<_>>().join(",") + "\r\n"
}

/// Puts an apostrophe before text that a spreadsheet could run as a formula, which makes it text.
fn without_formula(text: &str) -> String {
    // An importer may drop spaces, quotes and invisible characters. Apostrophes count too, so this can be undone.
    let is_padding = |c: char| c.is_whitespace() || c != '\\' && c.escape_debug().len() > 1;
    let visible = text.trim_start_matches(is_padding);
    match visible.starts_with(FORMULA_SIGNS) {
        true => format!("'{text}"),
        false => text.to_owned(),
    }
}

fn json_line(row: &Row<'_>) -> serde_json::Result<String> {
    Ok(output::ascii(&serde_json::to_string(row)?) + "\n")
}

/// Credits that moved, as one side sees it.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Row<'a> {
    /// Unix seconds.
    time: u64,
    trade: &'a str,
    #[serde(rename = "type")]
    kind: &'static str,
    with: u64,
    amount_wh: u64,
    balance_wh: u64,
    price: Option<&'a str>,
    note: Option<&'a str>,
    index: u64,
    root: &'a str,
}

impl Row<'_> {
    /// In the order of [`COLUMNS`].
    fn cells(&self) -> [String; 10] {
        let text = |text: Option<&str>| text.unwrap_or_default().to_owned();
        [
            utc(self.time),
            self.trade.to_owned(),
            self.kind.to_owned(),
            self.with.to_string(),
            Wh(self.amount_wh).to_string(),
            Wh(self.balance_wh).to_string(),
            text(self.price),
            text(self.note),
            self.index.to_string(),
            self.root.to_owned(),
        ]
    }
}

/// None: another node's, or no credits moved.
fn row(me: u64, trade: &Trade) -> anyhow::Result<Option<Row<'_>>> {
    let pays = trade.payer == me;
    if trade.status != TradeStatus::Settled || !pays && trade.payee != me {
        return Ok(None);
    }
    let (kind, with, balance) = match pays {
        true => ("SELL", trade.payee, trade.payer_balance_wh),
        false => ("BUY", trade.payer, trade.payee_balance_wh),
    };
    let expected = || format!("the node returned a settled trade with missing fields: {trade:?}");
    Ok(Some(Row {
        time: trade.timestamp.with_context(expected)? as u64,
        trade: &trade.id,
        kind,
        with,
        amount_wh: trade.amount_wh,
        balance_wh: balance.with_context(expected)?,
        price: trade.price.as_deref(),
        note: trade.note.as_deref(),
        index: trade.index.with_context(expected)?,
        root: trade.root.as_deref().with_context(expected)?,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_csv_cell_is_quoted_and_is_never_a_formula() {
        for (note, cell) in [
            ("say \"hi\"", r#""say ""hi""""#),
            ("a\tb", "\"a\tb\""),
            ("a\r\nb", "\"a\r\nb\""),
            ("x ", "\"x \""),
            ("1+1 🌞 שלום", "1+1 🌞 שלום"),
            ("'Roof'", "'Roof'"),
            ("-5 degrees", "'-5 degrees"),
            ("+1", "'+1"),
            ("@SUM(A1)", "'@SUM(A1)"),
            ("=IF(1,\"a\")", r#""'=IF(1,""a"")""#),
            ("＝1", "'＝1"),
            ("  ＠x", "'  ＠x"),
            ("\t=1", "\"\t'=1\""),
            ("a\t=1+1\tb", "\"a\t'=1+1\tb\""),
            ("\u{feff}\u{200b}=1", "'\u{feff}\u{200b}=1"),
            ("'=1", "''=1"),
            ("a; b;=1;\"-1", r#""a; b;'=1;'""-1""#),
        ] {
            let row = [note, "7"].map(str::to_owned);
            assert_eq!(csv_line(&row), format!("{cell},7\r\n"), "{note:?}");
        }
    }

    #[test]
    fn rows_take_the_callers_side_and_cover_only_settled_trades() {
        let trade = Trade {
            id: "1-1-3".to_owned(),
            payer: 1,
            payee: 2,
            amount_wh: 2_500,
            price: Some("4.20".to_owned()),
            note: Some("January, roof".to_owned()),
            status: TradeStatus::Settled,
            index: Some(7),
            root: Some("0xab".to_owned()),
            timestamp: Some(1_700_000_000.25),
            payer_balance_wh: Some(97_500),
            payee_balance_wh: Some(102_500),
            ..Trade::default()
        };
        let text = |me| {
            let row = row(me, &trade).expect("whole");
            row.map(|row| csv_line(&row.cells()))
        };
        let sold =
            "2023-11-14 22:13:20 UTC,1-1-3,SELL,2,2.5,97.5,4.20,\"January, roof\",7,0xab\r\n";
        assert_eq!(text(1).as_deref(), Some(sold));
        let bought =
            "2023-11-14 22:13:20 UTC,1-1-3,BUY,1,2.5,102.5,4.20,\"January, roof\",7,0xab\r\n";
        assert_eq!(text(2).as_deref(), Some(bought));
        assert_eq!(text(3), None);
        let json = json_line(&row(1, &trade).expect("whole").expect("its own"));
        assert_eq!(
            json.expect("JSON"),
            "{\"time\":1700000000,\"trade\":\"1-1-3\",\"type\":\"SELL\",\"with\":2,\"amount_wh\":2500,\"balance_wh\":97500,\
             \"price\":\"4.20\",\"note\":\"January, roof\",\"index\":7,\"root\":\"0xab\"}\n"
        );
        let refused = Trade {
            status: TradeStatus::Refused,
            ..trade.clone()
        };
        assert_eq!(row(1, &refused).expect("whole"), None);
        let torn = Trade {
            root: None,
            ..trade
        };
        assert!(row(1, &torn).is_err());
    }
}
