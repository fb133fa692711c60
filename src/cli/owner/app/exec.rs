//! `synod app exec`.

use super::access::{Access, from_copy};
use super::copies::named;
use crate::args::{all, flag, switch};
use crate::owner::options::{self, text};
use anyhow::{Context, Result, bail};
use clap::{Arg, ArgMatches, Command};
use rustix::stdio::{stdin, stdout};
use rustix::termios::{self, OptionalActions, Termios};
use std::convert::Infallible;
use std::io::{Read, Write};
use synod_session::{CHUNK_BYTES, Frame, Incoming, Outgoing, Request, TerminalSize, on_thread};
use tokio::signal::unix::{SignalKind, signal};

/// The exit code of a command that has failed. It has printed its own errors.
#[derive(Debug, thiserror::Error)]
#[error("the command has exited with code {0}")]
pub(crate) struct CommandFailed(pub u8);

pub(super) fn command() -> Command {
    let about =
        "Run a command in a service, or in a new container if it is down (owner-access: full)";
    let words = Arg::new("command")
        .value_name("COMMAND")
        .required(true)
        .num_args(1..)
        .trailing_var_arg(true);
    named("exec", about).args(options::key_options()).args([
        Arg::new("service")
            .value_name("SERVICE")
            .required(true)
            .help("A service of its compose file"),
        words.help("The program and its arguments"),
        // Docker's users type these, and both are the default here.
        switch("interactive", "Pass the input on")
            .short('i')
            .hide(true),
        switch("tty", "Give it this terminal").short('t').hide(true),
        flag(
            "user",
            "USER",
            "Whom to run it as [default: the service's user]",
        )
        .short('u'),
        switch(
            "no-tty",
            "Give it no terminal, even if this command has one",
        )
        .short('T'),
    ])
}

fn terminal_size() -> Option<TerminalSize> {
    let size = termios::tcgetwinsize(stdout()).ok()?;
    termios::isatty(stdin()).then_some(TerminalSize {
        rows: size.ws_row,
        columns: size.ws_col,
    })
}

/// Passes every key on until it is dropped.
struct RawMode(Termios);

impl RawMode {
    fn enter() -> Result<Self> {
        let before = termios::tcgetattr(stdin())?;
        let mut raw = before.clone();
        raw.make_raw();
        termios::tcsetattr(stdin(), OptionalActions::Now, &raw)?;
        Ok(Self(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // The terminal may be gone.
        let _ = termios::tcsetattr(stdin(), OptionalActions::Now, &self.0);
    }
}

pub(super) async fn run(args: &ArgMatches) -> Result<()> {
    let (access, terminal) = (
        Access::new(args)?,
        terminal_size().filter(|_| !args.get_flag("no-tty")),
    );
    let request = Request::Exec(synod_session::Command {
        service: text(args, "service").to_owned(),
        words: all(args, "command"),
        user: args.get_one("user").cloned(),
        terminal,
    });
    let session = access.open_at_holder(&request).await?;
    let _raw = terminal.map(|_| RawMode::enter()).transpose()?;
    let code = tokio::select! {
        code = on_thread(move || show_output(session.incoming)) => code?,
        Err(why) = send_input(&session.outgoing) => return Err(why),
        Err(why) = send_sizes(&session.outgoing) => return Err(why),
    };
    match code {
        0 => Ok(()),
        code => Err(CommandFailed(code).into()),
    }
}

/// Returns the exit code.
fn show_output(mut incoming: Incoming) -> Result<u8> {
    let (mut stdout, mut stderr) = (std::io::stdout(), std::io::stderr());
    loop {
        let frame = incoming.blocking_next().map_err(|why| from_copy(&why))?;
        let (stream, bytes): (&mut dyn Write, _) = match frame {
            Frame::Data(bytes) => (&mut stdout, bytes),
            Frame::Errors(bytes) => (&mut stderr, bytes),
            Frame::Done(code) => return Ok(code),
            _ => bail!("the copy has sent an unexpected message"),
        };
        let written = stream.write_all(&bytes).and_then(|()| stream.flush());
        // A closed pipe must not pass for the command's success.
        written.map_err(|why| anyhow::anyhow!("cannot write the command's output: {why}"))?;
    }
}

/// Fails only if the input is unreadable.
async fn send_input(outgoing: &Outgoing) -> Result<()> {
    let outgoing = outgoing.clone();
    on_thread(move || {
        loop {
            let mut chunk = vec![0; CHUNK_BYTES];
            let len = std::io::stdin()
                .read(&mut chunk)
                .context("cannot read the input")?;
            chunk.truncate(len);
            let frame = if len == 0 {
                Frame::End
            } else {
                Frame::Data(chunk.into())
            };
            if outgoing.blocking_send(frame).is_err() || len == 0 {
                return Ok(());
            }
        }
    })
    .await
}

async fn send_sizes(outgoing: &Outgoing) -> Result<Infallible> {
    let mut changes = signal(SignalKind::window_change())?;
    loop {
        changes.recv().await;
        if let Some(size) = terminal_size() {
            // The output shows why a session has ended.
            drop(outgoing.send(Frame::Resize(size)).await);
        }
    }
}
