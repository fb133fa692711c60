//! Runs the owner's command in a service's container, or in a new one like it if the service is down.

use crate::application::container::Container;
use crate::application::engine::{self, Compose, Job, docker};
use anyhow::{Context, Result, bail, ensure};
use rand_core::{OsRng, RngCore};
use rustix::io::Errno;
use rustix::process::Signal;
use rustix::pty::{self, OpenptFlags};
use rustix::termios::{self, OptionalActions, Winsize};
use std::convert::Infallible;
use std::io;
use std::os::fd::OwnedFd;
use std::process::Stdio;
use synod_compose::Yaml;
use synod_session::{Command, Frame, Incoming, Outgoing, Session, TerminalSize};
use tokio::io::AsyncWriteExt;
use tokio::net::unix::pipe;
use tokio::sync::mpsc;

/// The configuration of the Docker clients that run the owner's commands.
const CLIENT_FOLDER: &str = "/run/synod/exec";
/// Docker's client ends a terminal's session at certain keys, by default Ctrl-P and Ctrl-Q. It has no way to turn that
/// off, so these are keys that nobody types in a row. It delays the first one until the next key.
const CLIENT_CONFIG: &str = r#"{"detachKeys": "ctrl-^,ctrl-_,ctrl-],ctrl-@,ctrl-],ctrl-_"}"#;

pub(super) fn configure_client() -> io::Result<()> {
    std::fs::create_dir_all(CLIENT_FOLDER)?;
    std::fs::write(format!("{CLIENT_FOLDER}/config.json"), CLIENT_CONFIG)
}

/// Returns the exit code.
pub(super) async fn run(
    compose: &Compose,
    running: Option<Container>,
    command: &Command,
    session: Session,
) -> Result<u8> {
    ensure!(!command.words.is_empty(), "the command is empty");
    let user = command.user.as_ref().map(|it| format!("--user={it}"));
    let has_terminal = command.terminal.is_some();
    if let Some(container) = running {
        let mut client = docker(&["exec", "--interactive", &format!("--tty={has_terminal}")]);
        client.args(user).arg(container.id).args(&command.words);
        return attach(client, command.terminal, session).await;
    }
    let name = format!("synod-exec-{:016x}", OsRng.next_u64());
    // The command's output, which may be a whole dump, stays out of the service's log.
    let (mut silent, file) = (Yaml::Null, format!("{}/{name}.yaml", engine::RUN));
    silent
        .entry("services")
        .entry(&command.service)
        .entry("logging")
        .set("driver", "none");
    std::fs::write(&file, silent.to_string())?;
    let mut client = compose.command(&[
        "--file",
        &file,
        "run",
        "--no-deps",
        "--entrypoint=",
        "--name",
        &name,
    ]);
    client.arg(if has_terminal { "--tty" } else { "-T" });
    client.args(user).arg(&command.service).args(&command.words);
    let code = attach(client, command.terminal, session).await;
    let mut removal = docker(&["rm", "--force", &name]);
    removal.stdout(Stdio::null());
    Job::succeeds(removal).await?;
    std::fs::remove_file(file)?;
    code
}

/// This process's ends of a client's standard streams.
struct Streams {
    input: pipe::Sender,
    output: pipe::Receiver,
    /// A terminal has only one stream for both.
    errors: Option<pipe::Receiver>,
    terminal: Option<OwnedFd>,
}

impl Streams {
    fn pipes(client: &mut tokio::process::Command) -> io::Result<Self> {
        let ((input, stdin), (stdout, output), (stderr, errors)) =
            (pipe::pipe()?, pipe::pipe()?, pipe::pipe()?);
        client.stdin(stdin.into_blocking_fd()?);
        client.stdout(stdout.into_blocking_fd()?);
        client.stderr(stderr.into_blocking_fd()?);
        Ok(Self {
            input,
            output,
            errors: Some(errors),
            terminal: None,
        })
    }

    fn terminal(client: &mut tokio::process::Command, size: TerminalSize) -> io::Result<Self> {
        let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
        let own = pty::openpt(flags)?;
        pty::unlockpt(&own)?;
        let peer = pty::ioctl_tiocgptpeer(&own, flags)?;
        // Only the container's own terminal may echo and edit lines.
        let mut raw = termios::tcgetattr(&peer)?;
        raw.make_raw();
        termios::tcsetattr(&peer, OptionalActions::Now, &raw)?;
        resize(&own, size)?;
        rustix::io::ioctl_fionbio(&own, true)?;
        client
            .stdin(peer.try_clone()?)
            .stdout(peer.try_clone()?)
            .stderr(peer);
        Ok(Self {
            input: pipe::Sender::from_owned_fd_unchecked(own.try_clone()?)?,
            output: pipe::Receiver::from_owned_fd_unchecked(own.try_clone()?)?,
            errors: None,
            terminal: Some(own),
        })
    }
}

fn resize(terminal: &OwnedFd, size: TerminalSize) -> Result<(), Errno> {
    let size = Winsize {
        ws_row: size.rows,
        ws_col: size.columns,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    termios::tcsetwinsize(terminal, size)
}

/// Runs Docker's client with the session as its standard streams. It is killed if the session ends first.
async fn attach(
    mut client: tokio::process::Command,
    terminal: Option<TerminalSize>,
    mut session: Session,
) -> Result<u8> {
    client.env("DOCKER_CONFIG", CLIENT_FOLDER);
    let streams = match terminal {
        Some(size) => Streams::terminal(&mut client, size)?,
        None => Streams::pipes(&mut client)?,
    };
    let (mut job, outgoing) = (Job::start(client)?, &session.outgoing);
    outgoing.send(Frame::Accepted).await?;
    let (sizes, mut resized) = mpsc::channel(1);
    let send_errors = async {
        match streams.errors {
            Some(errors) => outgoing.stream(errors, Frame::Errors).await,
            None => Ok(()),
        }
    };
    let wait = async {
        loop {
            tokio::select! {
                status = job.wait() => return anyhow::Ok(status?),
                Some(size) = resized.recv() => {
                    streams.terminal.iter().try_for_each(|it| resize(it, size))?;
                    job.signal(Signal::WINCH)?;
                }
            }
        }
    };
    let ended =
        async { tokio::try_join!(send_output(outgoing, streams.output), send_errors, wait) };
    let (_, _, status) = tokio::select! {
        ended = ended => ended?,
        Err(why) = feed(&mut session.incoming, streams.input, sizes) => return Err(why),
    };
    let code = status.code().and_then(|it| u8::try_from(it).ok());
    code.with_context(|| format!("Docker's client has ended ({status})"))
}

async fn send_output(outgoing: &Outgoing, output: pipe::Receiver) -> Result<()> {
    match outgoing.stream(output, Frame::Data).await {
        // This is how a terminal reports that its other end is closed.
        Err(why) if why.downcast_ref().and_then(Errno::from_io_error) == Some(Errno::IO) => Ok(()),
        sent => sent,
    }
}

async fn feed(
    incoming: &mut Incoming,
    input: pipe::Sender,
    sizes: mpsc::Sender<TerminalSize>,
) -> Result<Infallible> {
    let mut input = Some(input);
    loop {
        match (incoming.next().await?, &mut input) {
            // A command need not read its input.
            (Frame::Data(bytes), Some(input)) => drop(input.write_all(&bytes).await),
            (Frame::End, _) => input = None,
            (Frame::Resize(size), _) => drop(sizes.send(size).await),
            _ => bail!("the owner has sent an unexpected message"),
        }
    }
}
