//! `synod app logs`.

use super::access::{Access, from_copy};
use super::copies::{Copies, named};
use crate::args::{all, flag, switch};
use crate::owner::options;
use anyhow::{Context, Result, ensure};
use clap::{Arg, ArgMatches, Command};
use std::time::SystemTime;
use synod_attest::date;
use synod_command::output::{self, plain};
use synod_session::{Frame, Request, Selection, on_thread};

pub(super) fn command() -> Command {
    let about = "Show the output of an application's services (application owner)";
    let since =
        "Only lines since this long ago, such as 10m, or since a time such as 2027-01-05T14:00:00Z";
    named("logs", about).args(options::key_options()).args([
        Arg::new("service")
            .value_name("SERVICE")
            .num_args(0..)
            .help("Only these services"),
        switch("follow", "Keep showing new lines").short('f'),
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

pub(super) async fn run(args: &ArgMatches) -> Result<()> {
    let selection = Selection {
        since_ms: args.get_one("since").copied().unwrap_or_default(),
        tail: args.get_one("tail").copied(),
        follows: args.get_flag("follow"),
    };
    let request = match args.get_flag("guard") {
        true => Request::GuardLog(selection),
        false => Request::Logs(all(args, "service"), selection),
    };
    let access = Access::new(args)?;
    let mut session = access
        .open(&choose_copy(args, &access).await?, &request)
        .await?;
    // A pager may block the output, and the session must go on meanwhile.
    on_thread(move || {
        let session = &mut session;
        let stopped = |why| from_copy(&why).context("the copy has stopped sending its log");
        while let Frame::Line(line) = session.incoming.blocking_next().map_err(stopped)? {
            output::write(&(synod_deploy::log_line(&line) + "\n"))?;
        }
        Ok(())
    })
    .await
}
