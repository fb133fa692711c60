//! `synod app logs`.

use super::access::{Access, from_copy};
use super::copies::{Copies, named};
use crate::args::{all, flag, switch};
use crate::deployment;
use crate::owner::options;
use anyhow::{Context, Result, ensure};
use clap::{Arg, ArgMatches, Command};
use futures_util::future::try_join_all;
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};
use synod_attest::date;
use synod_command::output::{self, plain};
use synod_session::{Frame, Line, PeerFailed, Request, Selection, Session, on_thread};

const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn command() -> Command {
    let about = "Show the output of an application's services (application owner)";
    let since =
        "Only lines since this long ago, such as 10m, or since a time such as 2027-01-05T14:00:00Z";
    named("logs", about).args(options::key_options()).args([
        Arg::new("service")
            .value_name("SERVICE")
            .num_args(0..)
            .help("Only these services"),
        switch(
            "follow",
            "Keep showing new lines, also through an upgrade or a failover",
        )
        .short('f'),
        flag("since", "TIME", since).value_parser(since_ms),
        flag("tail", "COUNT", "Only the last lines of each service")
            .short('n')
            .value_parser(synod_input::integer),
        flag(
            "copy",
            "CVM",
            "Which copy to ask [default: the serving one]",
        ),
        switch(
            "guard",
            "Show guard's own messages instead, which needs no owner-access",
        )
        .conflicts_with("service"),
    ])
}

fn since_ms(text: &str) -> Result<u64> {
    if let Some(time_s) = date::parse(synod_input::value(text)) {
        return Ok(time_s * 1_000);
    }
    let ago = synod_input::duration(text).ok();
    let ago =
        ago.context("write a duration such as 10m, or a time such as 2027-01-05T14:00:00Z")?;
    Ok(SystemTime::UNIX_EPOCH
        .elapsed()?
        .saturating_sub(ago)
        .as_millis() as u64)
}

async fn choose_copy(args: &ArgMatches, access: &Access) -> Result<String> {
    if let Some(name) = args.get_one::<String>("copy") {
        let names = Vec::from_iter(access.address.copies.keys().map(String::as_str));
        ensure!(
            names.contains(&name.as_str()),
            "there is no copy {name}. There are: {}",
            names.join(", ")
        );
        return Ok(name.clone());
    }
    let copies = Copies::ask_for_holder(&access.address).await?;
    let name = copies
        .holder()
        .ok()
        .or(copies.0.first())
        .context("the application has no copy")?
        .0;
    if copies.serving().is_none() {
        output::warn(&plain(&format!(
            "No copy serves. This is the log of {name}. Pass --copy for another."
        )));
    }
    Ok(name.to_owned())
}

fn request(args: &ArgMatches, selection: Selection) -> Request {
    match args.get_flag("guard") {
        true => Request::GuardLog(selection),
        false => Request::Logs(all(args, "service"), selection),
    }
}

pub(super) async fn run(args: &ArgMatches) -> Result<()> {
    let selection = Selection {
        since_ms: args.get_one("since").copied().unwrap_or_default(),
        tail: args.get_one("tail").copied(),
        follows: args.get_flag("follow"),
    };
    let access = Access::new(args)?;
    let now_ms = SystemTime::UNIX_EPOCH.elapsed()?.as_millis() as u64;
    let chosen = choose_copy(args, &access).await?;
    let session = access.open(&chosen, &request(args, selection)).await?;
    if !selection.follows {
        let (_, ended) = show(session, Cursor::default()).await?;
        return ended
            .map_err(|why| from_copy(&why).context("the copy has stopped sending its log"));
    }
    // Services run on one copy at a time, so following all copies misses no line of the next one.
    let follows_others = !args.contains_id("copy") && !args.get_flag("guard");
    let others = access.address.copies.keys();
    let others = others.filter(|it| follows_others && **it != chosen);
    let copies = others
        .map(|it| (it, None))
        .chain([(&chosen, Some(session))]);
    let start_ms = now_ms.max(selection.since_ms);
    let followers = copies.map(|(copy, session)| follow(args, &access, copy, session, start_ms));
    try_join_all(followers).await.map(drop)
}

/// Shows a copy's lines, and connects again whenever it has restarted. It ends only with an error, such as a refusal.
async fn follow(
    args: &ArgMatches,
    access: &Access,
    copy: &str,
    mut session: Option<Session>,
    start_ms: u64,
) -> Result<()> {
    let mut cursor = Cursor::default();
    let check = |why: anyhow::Error| match why.is::<PeerFailed>() {
        true => Err(from_copy(&why.context(copy.to_owned()))),
        false => Ok(()),
    };
    loop {
        if let Some(session) = session.take() {
            let ended;
            (cursor, ended) = show(session, cursor).await?;
            ended.or_else(check)?;
            output::warn(&plain(&format!("{copy} has stopped. Waiting for it.")));
        }
        tokio::time::sleep(RECONNECT_INTERVAL).await;
        // `synod deploy` may have replaced its CVM.
        let address = deployment::application(args)?;
        ensure!(
            address.copies.keys().eq(access.address.copies.keys()),
            "the application has other copies now. Run this command again"
        );
        let request = request(args, cursor.resume(start_ms));
        match address.open(copy, &request, &access.wallet).await {
            Ok(opened) => session = Some(opened),
            Err(why) => check(why)?,
        }
    }
}

/// Prints a session's new lines. Returns how the session has ended, and fails only if the output does.
async fn show(mut session: Session, mut cursor: Cursor) -> Result<(Cursor, Result<()>)> {
    // A pager may block the output, and the session must go on meanwhile.
    on_thread(move || {
        // The closure must own the sending half too, or the connection would be closed.
        let session = &mut session;
        loop {
            match session.incoming.blocking_next() {
                Ok(Frame::Line(line)) if cursor.advance(&line) => {
                    output::write(&(synod_deploy::log_line(&line) + "\n"))?;
                }
                Ok(Frame::Line(_)) => {}
                ended => return Ok((cursor, ended.map(drop))),
            }
        }
    })
    .await
}

/// How far one copy's log has been shown.
#[derive(Default)]
struct Cursor {
    /// The time of the newest line, and how many lines of each service have that time.
    newest: Option<(u64, BTreeMap<String, usize>)>,
    /// How many of those lines the current session has yet to repeat.
    repeated: BTreeMap<String, usize>,
}

impl Cursor {
    /// What the next session asks for. `start_ms` applies if no line has been shown.
    fn resume(&mut self, start_ms: u64) -> Selection {
        let since_ms;
        (since_ms, self.repeated) = self.newest.clone().unwrap_or((start_ms, BTreeMap::new()));
        Selection {
            since_ms,
            tail: None,
            follows: true,
        }
    }

    /// Returns whether the line is new.
    fn advance(&mut self, line: &Line) -> bool {
        let (time_ms, counts) = self.newest.get_or_insert_default();
        if line.time_ms > *time_ms {
            (*time_ms, *counts, self.repeated) = (line.time_ms, BTreeMap::new(), BTreeMap::new());
        }
        if line.time_ms == *time_ms {
            if let Some(left @ 1..) = self.repeated.get_mut(&line.source) {
                *left -= 1;
                return false;
            }
            *counts.entry(line.source.clone()).or_default() += 1;
        }
        true
    }
}

#[test]
fn a_resumed_log_shows_each_line_once() {
    let (mut cursor, log) = (Cursor::default(), [1, 2, 2, 2, 3]);
    let mut shown = Vec::new();
    for len in [0, 2, 3, 3, 5] {
        let since_ms = cursor.resume(0).since_ms;
        for &time_ms in log[..len].iter().filter(|it| **it >= since_ms) {
            let (source, text) = ("web".to_owned(), String::new());
            if cursor.advance(&Line {
                time_ms,
                source,
                text,
            }) {
                shown.push(time_ms);
            }
        }
    }
    assert_eq!(shown, log);
}
