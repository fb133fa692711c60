//! The prompt's loop: it reads a line, calls the selected node and shows the response. Events of all nodes are printed
//! meanwhile. The prompt keeps running if its node exits.

use super::client::{Node, describe, is_away};
use super::keys::{Keys, Typed};
use super::screen::{answer, say};
use super::show::{self, StatusBlock};
use super::usage::Report;
use super::words::{Command, Origin, parse};
use super::{Process, Processes};
use anyhow::Context;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};
use synod_api::client::{Error, Method};
use synod_api::types::{Incremented, Trade};
use synod_command::output::plain;
use tokio::sync::{broadcast, mpsc, oneshot};
use tokio::task::{JoinSet, spawn_blocking};

/// A node that went or has not begun is looked for this often.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// A pipe's next line waits no longer than this for the end of a trade.
const DECIDED_WITHIN: Duration = Duration::from_secs(10);
const DECIDED_EVERY: Duration = Duration::from_millis(30);
/// How many outcomes of trades the prompt can fall behind by. It then only waits for [`DECIDED_EVERY`].
const OUTCOMES_MAX: usize = 16;
/// For the first answer of the first node; then the banner comes without it.
const FIRST_WITHIN: Duration = Duration::from_secs(10);
/// An election needs ballots and a transaction.
const ELECTION_WITHIN: Duration = Duration::from_secs(40);
/// Longer than the node's own deadline, so that its explanation is shown.
const INCREMENT_WITHIN: Duration = Duration::from_secs(8);
const APPLIED_WITHIN: Duration = Duration::from_millis(500);
/// The longest event line, in bytes.
const LINE_LEN_MAX: usize = 8_192;

/// A node that can be talked to.
#[derive(Clone, Debug)]
pub(crate) struct Seat {
    pub node: u64,
    /// Its control socket.
    pub socket: PathBuf,
}

/// Why there is no prompt any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// Somebody wants to leave: `quit`, Ctrl-C, Ctrl-D, the end of a pipe that had commands.
    Leave,
    /// Nobody can type: in the background, or a pipe that ended without a line.
    NobodyTypes,
}

/// A `join` command. The receiver either sends the reason why it refuses, or drops the prompt.
pub(crate) struct JoinRequest {
    pub argument: String,
    pub refusal: oneshot::Sender<String>,
}

/// Runs commands until the user leaves. Dropping the future restores the terminal's settings.
pub(crate) async fn run(
    seats: Vec<Seat>,
    lab: Option<&dyn Processes>,
    joins: Option<mpsc::Sender<JoinRequest>>,
) -> Ended {
    let Some(mut keys) = Keys::open() else {
        return Ended::NobodyTypes;
    };
    let Some(mut prompt) = Prompt::new(&seats, lab, !keys.seated) else {
        return Ended::NobodyTypes;
    };
    prompt.joins = joins;
    if keys.seated {
        prompt.banner().await;
    }
    let mut heard = false;
    loop {
        let typed = keys.next(&format!("Node {}> ", prompt.here.id)).await;
        let line = match typed {
            Typed::Line(line) => line,
            Typed::End if !heard && !keys.seated => return Ended::NobodyTypes,
            Typed::End | Typed::Interrupt => break,
            Typed::Broken(why) => {
                let text = format!("Cannot read commands, so the prompt is closed: {why}");
                aside(move || say(&text)).await;
                return Ended::NobodyTypes;
            }
        };
        heard = true;
        let place = Origin {
            node: prompt.here.id,
            several: prompt.lab.is_some(),
        };
        match parse(&line, place) {
            Ok(Command::Nothing) => {}
            Ok(Command::Quit) => break,
            Ok(command) => match prompt.obey(command).await {
                Ok(text) if text.is_empty() => {}
                Ok(text) => tell(text).await,
                Err(why) => tell(why.to_string()).await,
            },
            Err(why) => tell(why.to_string()).await,
        }
    }
    tell("Shutting down...".to_owned()).await;
    Ended::Leave
}

/// What was asked for.
async fn tell(text: String) {
    aside(move || answer(&text)).await;
}

/// A stopped terminal or an unread pipe blocks the writer, so this must not run on a thread that the node needs.
async fn aside(write: impl FnOnce() + Send + 'static) {
    // it ends with the process at the latest, and then nobody reads
    let _ = spawn_blocking(write).await;
}

struct Prompt<'a> {
    here: Node,
    seats: Vec<Node>,
    lab: Option<&'a dyn Processes>,
    joins: Option<mpsc::Sender<JoinRequest>>,
    /// Lines come from a pipe: nobody looks at an answer before the next one.
    piped: bool,
    /// Up to here the log has what earlier lines of a pipe did, and the next node that is asked may have applied less.
    done: u64,
    /// The log index of the last increment.
    incremented: u64,
    /// Gets a message whenever a line about a settled trade has been printed.
    outcomes: broadcast::Sender<()>,
    /// One for each node; they end with the prompt.
    _followers: JoinSet<()>,
}

impl<'a> Prompt<'a> {
    /// At the first seat; none when there is no seat at all.
    fn new(seats: &[Seat], lab: Option<&'a dyn Processes>, piped: bool) -> Option<Self> {
        let nodes = seats
            .iter()
            .map(|seat| Node::new(seat.node, &seat.socket).ok());
        let seats: Vec<Node> = nodes.collect::<Option<_>>()?;
        let here = seats.first()?.clone();
        let (mut followers, outcomes) = (JoinSet::new(), broadcast::Sender::new(OUTCOMES_MAX));
        for seat in &seats {
            followers.spawn(follow(seat.clone(), outcomes.clone()));
        }
        Some(Self {
            here,
            seats,
            lab,
            joins: None,
            piped,
            done: 0,
            incremented: 0,
            outcomes,
            _followers: followers,
        })
    }

    async fn banner(&self) {
        let first = async {
            loop {
                match self.here.api.status().await {
                    Ok(status) => return status.attestation,
                    Err(_) => tokio::time::sleep(LOOK_EVERY).await,
                }
            }
        };
        let worth = tokio::time::timeout(FIRST_WITHIN, first).await;
        tell(show::banner(self.here.id, &worth.unwrap_or_default())).await;
    }

    /// Runs a command and returns its output, which is empty if the result arrives as an event line.
    async fn obey(&mut self, command: Command) -> anyhow::Result<String> {
        match self.execute(command).await.map_err(anyhow::Error::downcast) {
            Ok(text) => Ok(text),
            Err(Ok(failed_request)) => Err(self.explain(&failed_request)),
            Err(Err(other)) => Err(other),
        }
    }

    async fn execute(&mut self, command: Command) -> anyhow::Result<String> {
        let api = self.here.api.clone();
        if !matches!(
            command,
            Command::Help | Command::Use(_) | Command::Experiment(_)
        ) {
            self.ensure_not_paused()?;
        }
        match command {
            Command::Nothing | Command::Quit => Ok(String::new()),
            Command::Help if self.joins.is_some() => Ok(show::help(false) + show::JOIN_HELP),
            Command::Help => Ok(show::help(self.lab.is_some())),
            Command::Join(argument) => self.join(argument).await,
            Command::Status => self.status().await,
            Command::Balance => Ok(show::balance(&api.balances().await?)),
            Command::Trade {
                side,
                with,
                amount,
                terms,
            } => {
                let outcomes = self.outcomes.subscribe();
                let offer = api.offer(side, with, amount, terms.price, terms.note.as_str());
                self.then_decided(offer.await?.id, String::new(), outcomes)
                    .await
            }
            Command::Say { id, word } => {
                let outcomes = self.outcomes.subscribe();
                let message = api.decide(id, word).await?.message;
                self.then_decided(id.to_string(), plain(&message), outcomes)
                    .await
            }
            Command::Pending => {
                let (balances, page) = (api.balances().await?, api.trades(0, 1).await?);
                Ok(show::pending(&balances, &page.open))
            }
            Command::Nodes => {
                let killed = self.nodes(Process::Killed);
                Ok(show::nodes(&api.members().await?, &killed))
            }
            Command::History => {
                let balances = api.balances().await?;
                let mut history = show::History::of(self.here.id);
                self.here.trades(|page| history.take(page)).await?;
                Ok(show::history(&balances, &history))
            }
            Command::Election => {
                api.with_timeout(ELECTION_WITHIN).election().await?;
                Ok(String::new())
            }
            Command::Use(node) => {
                // The prompt also moves to a node that is down, which can be started from there.
                self.here = self.seat(node)?;
                self.here.api = self.here.api.clone().with_min_index(self.done);
                self.ensure_not_paused()?;
                self.here.api.status().await?;
                Ok(String::new())
            }
            Command::Increment(count) => self.increment(count).await,
            Command::Store(command) => super::store::run(api, command).await,
            Command::Counter => self.counter().await,
            Command::Experiment(experiment) => {
                let lab = self.lab;
                let lab = lab
                    .context("Error: this prompt does not manage node processes. Use synod up.")?;
                lab.run(experiment).await
            }
        }
    }

    async fn join(&self, argument: String) -> anyhow::Result<String> {
        let joins = self.joins.as_ref().context(
            "'join' works only for a `synod node N` that has no devnet and no contract. Start one in another terminal.",
        )?;
        let (refusal, refused) = oneshot::channel();
        // If the supervisor is stopping, there is no reply.
        drop(joins.send(JoinRequest { argument, refusal }).await);
        Ok(refused.await.unwrap_or_default())
    }

    /// A follower forwards the increment to the leader.
    async fn increment(&mut self, count: u64) -> anyhow::Result<String> {
        let api = self.here.api.clone().with_timeout(INCREMENT_WITHIN);
        let body = format!(r#"{{"count":{count}}}"#);
        let done: Incremented = api
            .call(Method::POST, "/increment?forward=true", &body)
            .await?;
        self.incremented = done.index;
        Ok(format!("Counter: {} (added {count})", done.new_value))
    }

    /// Waits briefly for this prompt's last increment. A node that is cut off then shows its stale value.
    async fn counter(&self) -> anyhow::Result<String> {
        let api = self.here.api.clone().with_min_index(self.incremented);
        let counter = match api.clone().with_timeout(APPLIED_WITHIN).counter().await {
            Ok(counter) => counter,
            Err(_) => api.with_min_index(0).counter().await?,
        };
        Ok(format!(
            "Counter: {} (on node {})",
            counter.value, self.here.id
        ))
    }

    /// Returns `text`. With piped input it first waits for the outcome of trade `id`, so that the next command sees it.
    async fn then_decided(
        &mut self,
        id: String,
        text: String,
        mut outcomes: broadcast::Receiver<()>,
    ) -> anyhow::Result<String> {
        if !self.piped {
            return Ok(text);
        }
        let decided = async {
            let api = &self.here.api;
            let is_ours = |trade: &Trade| trade.id == id;
            // Both parties show a settled trade, and their lines belong before the next command's.
            let mut missing = self.seats.len().min(2);
            loop {
                let is_open = api.trades(0, 1).await?.open.iter().any(is_ours);
                if !is_open && missing == 0 {
                    break;
                }
                match tokio::time::timeout(DECIDED_EVERY, outcomes.recv()).await {
                    Ok(_) => missing = missing.saturating_sub(1),
                    Err(_) if is_open => {}
                    Err(_) => break,
                }
            }
            let applied = self.here.api.balances().await?.applied_index;
            anyhow::Ok((text, applied))
        };
        let late = format!(
            "Trade {id} is still pending after {} s. Continuing with the next command.",
            DECIDED_WITHIN.as_secs()
        );
        let decided = tokio::time::timeout(DECIDED_WITHIN, decided).await;
        let (text, applied) = decided.unwrap_or(Ok((late, 0)))?;
        self.done = self.done.max(applied);
        Ok(text)
    }

    async fn status(&self) -> anyhow::Result<String> {
        let report: Report = self.here.api.get("/status").await?;
        let members = self.here.api.members().await?;
        // a muted node shows neither, and its reason stands in their place
        let balances = readable(self.here.api.balances().await)?;
        let clock = readable(self.here.api.clock().await)?;
        Ok(show::status(&StatusBlock {
            node: self.here.id,
            status: &report.status,
            details: &report.lines(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()),
            members: &members,
            balances: balances.as_ref().map_err(String::as_str),
            clock: clock.as_ref().map_err(String::as_str),
        }))
    }

    fn seat(&self, node: u64) -> anyhow::Result<Node> {
        let found = self.seats.iter().find(|seat| seat.id == node);
        found.cloned().ok_or_else(|| {
            let there: Vec<u64> = self.seats.iter().map(|seat| seat.id).collect();
            anyhow::anyhow!("Error: there is no node {node}. The nodes are {there:?}.")
        })
    }

    /// Whoever holds the processes knows more than a socket that nobody serves.
    fn explain(&self, why: &Error) -> anyhow::Error {
        let node = self.here.id;
        for process in [Process::Paused, Process::Killed, Process::Exited] {
            if self.nodes(process).contains(&node) {
                return anyhow::anyhow!(process.describe(node));
            }
        }
        if is_away(why) && self.lab.is_some() {
            return anyhow::anyhow!("Node {node} is still starting. Try again in a moment.");
        }
        anyhow::anyhow!(describe(node, why))
    }

    /// A request to a paused node would time out, and still take effect when the node resumes.
    fn ensure_not_paused(&self) -> anyhow::Result<()> {
        let is_paused = self.nodes(Process::Paused).contains(&self.here.id);
        anyhow::ensure!(!is_paused, Process::Paused.describe(self.here.id));
        Ok(())
    }

    fn nodes(&self, process: Process) -> Vec<u64> {
        self.lab.map_or(Vec::new(), |lab| lab.nodes(process))
    }
}

/// Turns the node's refusal into its reason. Any other error stays an error.
fn readable<T>(read: Result<T, Error>) -> Result<Result<T, String>, Error> {
    match read.as_ref().err().and_then(Error::problem) {
        Some(problem) if problem.detail.is_empty() => Ok(Err(plain(&problem.error))),
        Some(problem) => Ok(Err(plain(&problem.detail))),
        None => read.map(Ok),
    }
}

/// Event lines of one node, above the prompt. They begin with its name. A process that came after this prompt is
/// listened to from its first line on, however late we find it.
async fn follow(node: Node, outcomes: broadcast::Sender<()>) {
    let mut path = "/control/lines";
    loop {
        let lines = node.api.lines(path, LINE_LEN_MAX).await;
        path = "/control/lines/all";
        if let Ok(mut lines) = lines {
            while let Some(line) = lines.next().await {
                let is_settled = line.contains(": SELL ") || line.contains(": BUY ");
                aside(move || say(&plain(&line))).await;
                if is_settled {
                    drop(outcomes.send(()));
                }
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::Full;
    use hyper::body::{Bytes, Incoming};
    use hyper::server::conn::http1;
    use hyper::service::service_fn;
    use hyper::{Request, Response};
    use hyper_util::rt::TokioIo;
    use serde_json::{Map, Value, to_value};
    use std::convert::Infallible;
    use std::path::Path;
    use std::sync::mpsc::channel;
    use std::sync::{Arc, Mutex};
    use synod_api::types::{Balances, Status, Trade, TradeEnd, TradesPage};
    use tokio::net::UnixListener;

    const APPLIED: u64 = 7;

    /// One text that answers whatever a prompt asks: the trade is decided, and the log is at entry 7.
    fn text() -> String {
        let balances = Balances {
            applied_index: APPLIED,
            ..Balances::default()
        };
        let parts = [
            to_value(Status::default()),
            to_value(TradesPage::default()),
            to_value(TradeEnd::from(Trade::default())),
            to_value(balances),
        ];
        let fields = parts.into_iter().flat_map(|part| match part.unwrap() {
            Value::Object(fields) => fields,
            other => panic!("{other}"),
        });
        Value::Object(fields.collect::<Map<_, _>>()).to_string()
    }

    /// A socket that says this, and what it was asked.
    fn listens(dir: &Path, node: u64) -> (Seat, Arc<Mutex<Vec<String>>>) {
        let socket = dir.join(node.to_string());
        let listener = UnixListener::bind(&socket).unwrap();
        let asked = Arc::<Mutex<Vec<String>>>::default();
        let shelf = Arc::clone(&asked);
        // ends with the test
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let shelf = Arc::clone(&shelf);
                let service = service_fn(move |request: Request<Incoming>| {
                    shelf.lock().unwrap().push(request.uri().to_string());
                    let answer = Response::new(Full::new(Bytes::from(text())));
                    async move { Ok::<_, Infallible>(answer) }
                });
                let talk = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
                tokio::spawn(async move { talk.await.ok() });
            }
        });
        (Seat { node, socket }, asked)
    }

    /// A node's tasks may all have one thread.
    #[test]
    fn write_to_a_stopped_terminal_blocks_no_other_task() {
        let ((stop, stopped), (go_on, told)) = (channel(), channel());
        let terminal = std::thread::spawn(move || {
            let _out = std::io::stdout().lock();
            stop.send(()).unwrap();
            told.recv_timeout(FIRST_WITHIN)
        });
        stopped.recv().unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        runtime.unwrap().block_on(async {
            let another = async { go_on.send(()).unwrap() };
            tokio::join!(tell(String::new()), another);
        });
        terminal.join().unwrap().expect("another task went on");
    }

    #[tokio::test]
    async fn read_after_a_scripted_trade_waits_for_its_index() {
        let dir = tempfile::tempdir().unwrap();
        let ((one, _), (two, asked)) = (listens(dir.path(), 1), listens(dir.path(), 2));
        let mut prompt = Prompt::new(&[one, two], None, true).unwrap();
        for line in ["sell 2 30", "use 2", "balance"] {
            let place = Origin {
                node: prompt.here.id,
                several: true,
            };
            let command = parse(line, place).unwrap();
            prompt.obey(command).await.unwrap();
        }
        let expected = format!("/balances?consistency=local&min_index={APPLIED}");
        let asked = asked.lock().unwrap();
        assert!(asked.contains(&expected), "{asked:?}");
    }
}
