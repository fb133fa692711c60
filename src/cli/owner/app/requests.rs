//! `synod app snapshot`, `retry`, `restore` and `approve`, which need the signature of the application's owner.

use super::copies::{self, Copies, Question, named};
use crate::args::{flag, switch};
use crate::deployment;
use crate::owner::{options, signer};
use anyhow::{Context, Result, bail, ensure};
use clap::{Arg, ArgMatches, Command};
use std::cell::OnceCell;
use std::time::{Duration, Instant};
use synod_api::types::{CopyState, CopyStatus};
use synod_chain::Wallet;
use synod_command::output::{self, plain};
use synod_command::owner::confirmed;
use synod_command::parse::typed_hex;
use synod_command::progress::Progress;
use synod_command::say;
use synod_deploy::AppAddress;
use synod_net::application::Error;
use synod_net::application::control::{Action, Request};
use synod_wire::key::{message_digest, signer as recover};

const POLL: Duration = Duration::from_millis(100);
/// A wait that is over sooner prints no progress.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

pub(super) fn commands() -> [Command; 4] {
    let source = Arg::new("source")
        .value_name("SNAPSHOT")
        .required_unless_present("cancel")
        .value_parser(source);
    let restore = named(
        "restore",
        "Stop an application, and go back to a volume snapshot (application owner)",
    )
    .args([
        source.help("Its number, or `bucket` to choose among the volume checkpoints there"),
        switch("cancel", "Start the copies again without the restore").conflicts_with("source"),
        options::yes_flag(),
    ]);
    let choice = flag("choice", "ID", "Which of several choices to sign");
    let approve = named(
        "approve",
        "Show what an application waits for, and sign it (application owner)",
    )
    .args([choice, options::yes_flag()]);
    [
        named("snapshot", "Take a volume snapshot (application owner)").arg(options::yes_flag()),
        named(
            "retry",
            "Run a job again that has not succeeded (application owner)",
        )
        .arg(
            Arg::new("service")
                .value_name("SERVICE")
                .required(true)
                .help("The job"),
        ),
        restore,
        approve,
    ]
    .map(|it| {
        it.args(options::key_options()).args([
            switch(
                "print",
                "Print the line for a cold wallet to sign (EIP-191), and send nothing",
            ),
            flag("signature", "HEX", "The signature of that line")
                .value_parser(typed_hex)
                .conflicts_with_all(["print", "keystore"]),
            flag("timeout", "DURATION", "How long to wait for the result")
                .value_parser(synod_input::duration)
                .default_value("10m"),
        ])
    })
}

fn source(text: &str) -> Result<Action, &'static str> {
    match synod_input::word(text).as_str() {
        "bucket" => Ok(Action::Restore(None)),
        number => synod_input::integer(number)
            .map(|it| Action::Restore(Some(it)))
            .map_err(|_| "write a number from `synod app snapshots`, or `bucket`"),
    }
}

pub(super) async fn run(name: &str, args: &ArgMatches) -> Result<()> {
    let mut address = deployment::application(args)?;
    let has_returned_copy = name == "approve" && copies::recall(&mut address).await;
    let address = &address;
    let (owner, copies) = (
        Owner {
            args,
            address,
            has_returned_copy,
            wallet: OnceCell::new(),
        },
        Copies::ask(address).await?,
    );
    match name {
        "snapshot" => owner.snapshot(&copies).await,
        "retry" => owner.retry(&copies, options::text(args, "service")).await,
        "approve" => owner.approve(&copies).await,
        _ => match args.get_one("source") {
            Some(&Action::Restore(number)) => owner.restore(&copies, number).await,
            _ => owner.cancel(&copies).await,
        },
    }
}

struct Owner<'a> {
    args: &'a ArgMatches,
    address: &'a AppAddress,
    /// Whether `address` includes a copy that was given up.
    has_returned_copy: bool,
    wallet: OnceCell<Wallet>,
}

impl<'a> Owner<'a> {
    fn is_cold(&self) -> bool {
        self.args.get_flag("print") || self.args.contains_id("signature")
    }

    fn confirm(&self, question: &str) -> Result<()> {
        confirmed(question, self.args.get_flag("yes") || self.is_cold())
    }

    /// Returns the signature in hex, or `None` if `--print` has printed the line.
    fn sign(&self, line: &str, status: &CopyStatus) -> Result<Option<String>> {
        ensure!(
            line.bytes().all(|it| it == b' ' || it.is_ascii_graphic()),
            "the copy has sent a line that is not plain text"
        );
        if self.args.get_flag("print") {
            output::write(&format!("{line}\n"))?;
            return Ok(None);
        }
        let digest = message_digest(line.as_bytes());
        let signature = match (self.args.get_one::<Vec<u8>>("signature"), self.wallet.get()) {
            (Some(signature), _) => signature.clone(),
            (None, Some(wallet)) => synod_chain::operator::sign(wallet, digest),
            (None, None) => {
                let wallet = signer::open(self.args, self.address.chain_id)?;
                synod_chain::operator::sign(self.wallet.get_or_init(|| wallet), digest)
            }
        };
        let owner = status
            .owner
            .as_deref()
            .context("its guard has no --owner")?;
        ensure!(
            recover(&digest, &signature).is_some_and(|it| it.to_string() == owner),
            "this is not the signature of the application's owner {} for the current line. Use that key, or --print the line again",
            plain(owner)
        );
        Ok(Some(format!("0x{}", hex::encode(signature))))
    }

    /// Signs one request for these copies, and sends it to each in turn. Returns the last answer, or `None` after `--print`.
    async fn request(
        &self,
        action: Action,
        copies: &[&(&str, CopyStatus)],
    ) -> Result<Option<String>> {
        let (identity, first) = (
            self.address.identity()?,
            &copies.first().context("no copy answers")?.1,
        );
        let challenges = copies.iter().map(|it| it.1.challenge.clone()).collect();
        let mut request = Request {
            action,
            challenges,
            signature: String::new(),
        };
        let Some(signature) = self.sign(&request.line(identity.app, &first.counter), first)? else {
            return Ok(None);
        };
        request.signature = signature;
        let (body, mut text) = (serde_json::to_string(&request)?, String::new());
        for (name, _) in copies {
            match identity
                .call(self.address.route(name)?, "POST /request", &body)
                .await
            {
                Ok(answer) if answer.code == 202 => text = answer.body,
                Ok(answer) => bail!(plain(&format!("{name} has refused: {}", answer.body))),
                // A copy may stop before its answer has left.
                Err(Error::Unreachable(..))
                    if matches!(request.action, Action::Restore(_) | Action::CancelRestore) => {}
                Err(why) => return Err(why.into()),
            }
        }
        Ok(Some(text))
    }

    async fn wait(&self, what: &str, is_done: impl Fn(&Copies<'_>) -> bool) -> Result<Copies<'a>> {
        let (began, timeout) = (
            Instant::now(),
            *self
                .args
                .get_one::<Duration>("timeout")
                .context("--timeout")?,
        );
        let (progress, mut shown) = (Progress::start(), String::new());
        loop {
            let copies = Copies::ask(self.address).await.ok();
            let states = copies.iter().flat_map(|it| &it.0).map(|(name, status)| {
                let reason = copies::reasons(status).next().map(|it| format!(" ({it})"));
                format!("{name}: {}{}", status.state, reason.unwrap_or_default())
            });
            let line = format!(
                "waiting until {what}. {}",
                Vec::from_iter(states).join(", ")
            );
            if let Some(copies) = copies.filter(&is_done) {
                return Ok(copies);
            }
            progress.say(&line);
            // A pipeline's log has no progress bar.
            if !progress.is_shown() && began.elapsed() >= QUIET_PERIOD && line != shown {
                output::warn(&plain(line.trim_end()));
                shown = line;
            }
            ensure!(
                began.elapsed() < timeout,
                "gave up waiting until {what}. See `synod app status`"
            );
            tokio::time::sleep(POLL).await;
        }
    }

    async fn snapshot(&self, copies: &Copies<'_>) -> Result<()> {
        let holder = copies.holder()?;
        let Some(answer) = self.request(Action::Snapshot, &[holder]).await? else {
            return Ok(());
        };
        let number: u64 = answer.parse().context("the copy has named no snapshot")?;
        let is_listed = |now: &Copies<'_>| {
            now.0
                .iter()
                .any(|it| it.1.snapshots.iter().any(|it| it.number == number))
        };
        self.wait(&format!("snapshot {number} is stored"), is_listed)
            .await?;
        say!("took snapshot {number}");
        Ok(())
    }

    async fn retry(&self, copies: &Copies<'_>, job: &str) -> Result<()> {
        let (holder, job) = (copies.holder()?, job.to_owned());
        let before = &holder.1.services;
        ensure!(
            before.failed_jobs.contains(&job),
            "{job} is no job that waits for a retry. See `synod app status`"
        );
        if self
            .request(Action::Retry(job.clone()), &[holder])
            .await?
            .is_none()
        {
            return Ok(());
        }
        // `None` until the job has run again and ended.
        let has_succeeded = |now: &Copies<'_>| {
            let services = &now.0.iter().find(|it| it.0 == holder.0)?.1.services;
            let has_failed = services.failed_jobs.contains(&job);
            let has_ended = has_failed || !services.unconfirmed.contains(&job);
            (services.retries > before.retries && has_ended).then_some(!has_failed)
        };
        let now = self
            .wait(&format!("{job} has ended"), |now| {
                has_succeeded(now).is_some()
            })
            .await?;
        ensure!(
            has_succeeded(&now) == Some(true),
            "{job} has failed again. `synod app logs` shows its output"
        );
        say!("{job} has succeeded");
        Ok(())
    }

    async fn restore(&self, copies: &Copies<'_>, number: Option<u64>) -> Result<()> {
        let question = restore_question(copies, number)?;
        if let Some((name, _)) = copies.0.iter().find(|it| it.1.may_have_newest_data()) {
            bail!(
                "{name} is frozen, and may have writes that the cluster lacks. Let it resume first, or run `synod app approve`"
            );
        }
        ensure!(
            copies.holder().is_ok() || copies.0.iter().all(|it| it.1.state != CopyState::Standby),
            "the copy that has the lease does not answer, so it cannot be stopped. See `synod app status`"
        );
        self.confirm(&question)?;
        // The holder stops last, so that no standby takes over.
        let mut all = Vec::from_iter(&copies.0);
        all.sort_by_key(|it| it.1.is_mounted);
        let sent = self.request(Action::Restore(number), &all).await;
        if sent
            .context("the restore has not begun. If a copy has stopped for it, pass --cancel")?
            .is_none()
        {
            return Ok(());
        }
        let waits = |now: &Copies<'_>, (name, before): &&(&str, CopyStatus)| {
            let is_new = |it: &CopyStatus| {
                it.is_restoring
                    && it.state == CopyState::Blocked
                    && it.challenge != before.challenge
            };
            now.0.iter().any(|it| it.0 == *name && is_new(&it.1))
        };
        let mut now = self
            .wait("all copies have stopped", |now| {
                all.iter().all(|it| waits(now, it))
            })
            .await?;
        // The last holder has the warmest cache, and has read the counter last.
        now.0.retain(|it| Some(it.0) == all.last().map(|it| it.0));
        let (questions, wanted) = (now.questions(), number.map(|it| format!(" snapshot={it} ")));
        match questions.iter().find(|it| {
            wanted
                .as_ref()
                .is_some_and(|wanted| it.line.contains(wanted))
        }) {
            Some(question) if !self.is_cold() => self.send_approval(&now, question).await,
            _ => {
                now.0
                    .iter()
                    .flat_map(|it| copies::reasons(&it.1))
                    .for_each(|it| output::warn(&it));
                output::write(&copies::choices(&questions))?;
                bail!(synod_deploy::Paused("The application is stopped for 15 minutes. Go on with `synod app approve`, or pass --cancel.".to_owned()))
            }
        }
    }

    async fn cancel(&self, copies: &Copies<'_>) -> Result<()> {
        let waiting = Vec::from_iter(copies.0.iter().filter(|it| it.1.is_restoring));
        ensure!(!waiting.is_empty(), "no copy waits for a restore");
        if self
            .request(Action::CancelRestore, &waiting)
            .await?
            .is_some()
        {
            self.wait("no copy waits", |now| {
                now.0.iter().all(|it| !it.1.is_restoring)
            })
            .await?;
            say!("cancelled the restore");
        }
        Ok(())
    }

    async fn approve(&self, copies: &Copies<'_>) -> Result<()> {
        let questions = copies.questions();
        ensure!(
            !questions.is_empty(),
            "no copy waits for an approval. See `synod app status`"
        );
        for (name, status) in copies
            .0
            .iter()
            .filter(|it| questions.iter().any(|asked| asked.copy == it.0))
        {
            copies::reasons(status).for_each(|it| output::warn(&format!("{}: {it}", plain(name))));
        }
        for name in self
            .address
            .copies
            .keys()
            .filter(|name| copies.0.iter().all(|it| it.0 != *name))
        {
            output::warn(&plain(&format!(
                "warning: {name} does not answer, and may have newer data"
            )));
        }
        let choice = self
            .args
            .get_one::<String>("choice")
            .map(|it| synod_input::word(it));
        if let Some((name, _)) = copies.serving() {
            output::warn(&plain(&format!(
                "warning: {name} serves, and an approval discards the writes that only it has"
            )));
        }
        let is_routine = !self.has_returned_copy && copies.are_routine(self.address.copies.len());
        let chosen = match (choice, &questions[..]) {
            (None, [only]) if is_routine || !self.args.get_flag("yes") => Some(only),
            (choice, all) => all.iter().find(|it| Some(it.id()) == choice),
        };
        let chosen = chosen.with_context(|| {
            format!(
                "pass --choice with one of these:\n{}",
                copies::choices(&questions).trim_end()
            )
        })?;
        output::warn(copies::choices(std::slice::from_ref(chosen)).trim_end());
        self.confirm("Sign this?")?;
        self.send_approval(copies, chosen).await
    }

    async fn send_approval(&self, copies: &Copies<'_>, question: &Question<'_>) -> Result<()> {
        let (identity, line) = (self.address.identity()?, question.line);
        let own = [
            format!(" app={} ", identity.app),
            format!(" chain={} ", self.address.chain_id),
        ];
        ensure!(
            own.iter().all(|it| line.matches(it).count() == 1),
            "the copy has sent a line for another application"
        );
        let status = copies
            .0
            .iter()
            .find(|it| it.0 == question.copy)
            .context("no such copy")?;
        let Some(signature) = self.sign(line, &status.1)? else {
            return Ok(());
        };
        let answer = identity
            .call(
                self.address.route(question.copy)?,
                "POST /approval",
                &signature,
            )
            .await?;
        ensure!(
            answer.code == 202,
            plain(&format!("{} has refused: {}", question.copy, answer.body))
        );
        let serves = |now: &Copies<'_>| {
            now.0
                .iter()
                .any(|it| it.0 == question.copy && it.1.state == CopyState::Serving)
        };
        let now = self.wait("the approved copy serves", serves).await?;
        if let Some(number) = now.serving().and_then(|it| it.1.undo_snapshot) {
            say!("snapshot {number} has the data from before the restore. Restore it to undo this");
        }
        say!("{} serves", plain(question.copy));
        Ok(())
    }
}

/// The question that the owner confirms before a restore. Fails if the serving copy has no such volume snapshot.
fn restore_question(copies: &Copies<'_>, number: Option<u64>) -> Result<String> {
    let Some(number) = number else {
        return Ok(
            "Stop the application, to choose a volume checkpoint from its bucket?".to_owned(),
        );
    };
    let known = copies
        .holder()
        .ok()
        .map(|it| it.1.snapshots.iter().find(|it| it.number == number));
    ensure!(
        known.is_none_or(|it| it.is_some()),
        "there is no volume snapshot {number}. See `synod app snapshots`"
    );
    let time = known.flatten().map_or(String::new(), |it| {
        format!(" of {}", synod_attest::date::utc(it.time_s))
    });
    Ok(format!(
        "Stop the application, and undo all writes after volume snapshot {number}{time}?"
    ))
}
