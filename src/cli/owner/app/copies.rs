//! `synod app status` and `synod app snapshots`. Each answer comes from a copy that has shown the application's
//! certificate.

use crate::args::json_flag;
use crate::deployment::{self, APPLICATION};
use anyhow::{Context, Result, ensure};
use clap::{Arg, ArgMatches, Command};
use futures_util::stream::{FuturesUnordered, StreamExt};
use serde_json::json;
use sha2::{Digest, Sha256};
use synod_api::types::{CopyState, CopyStatus};
use synod_attest::date::utc;
use synod_command::output::{self, plain};
use synod_deploy::AppAddress;

pub(super) fn named(name: &'static str, about: &'static str) -> Command {
    let application = Arg::new(APPLICATION).value_name("NAME").required(true);
    Command::new(name)
        .about(about)
        .arg(application.help("An application of the deployment [default folder: deploy]"))
}

pub(super) fn commands() -> [Command; 2] {
    [
        named(
            "status",
            "Show each copy's state. It fails unless one serves",
        ),
        named("snapshots", "List an application's volume snapshots"),
    ]
    .map(|it| it.arg(json_flag()))
}

/// A line that a copy asks the owner to sign.
pub(super) struct Question<'a> {
    pub copy: &'a str,
    pub action: &'a str,
    pub line: &'a str,
}

impl Question<'_> {
    /// It changes with the line, so that a choice never means another line later.
    pub(super) fn id(&self) -> String {
        hex::encode(&Sha256::digest(self.line)[..4])
    }
}

/// The copies that have answered.
pub(super) struct Copies<'a>(pub Vec<(&'a str, CopyStatus)>);

impl<'a> Copies<'a> {
    pub(super) async fn ask(address: &'a AppAddress) -> Result<Self> {
        Self::ask_until(address, |_| false).await
    }

    /// Does not wait for the other copies once one serves, because a dead one answers only with a timeout.
    pub(super) async fn ask_for_holder(address: &'a AppAddress) -> Result<Self> {
        Self::ask_until(address, CopyStatus::takes_clients).await
    }

    async fn ask_until(address: &'a AppAddress, suffices: fn(&CopyStatus) -> bool) -> Result<Self> {
        let ask = async |name: &'a String| (name.as_str(), address.status(name).await);
        let mut answers = FuturesUnordered::from_iter(address.copies.keys().map(ask));
        let (mut all, mut failure) = (Vec::new(), None);
        while let Some((name, status)) = answers.next().await {
            match status {
                Ok((status, _)) if suffices(&status) => return Ok(Self(vec![(name, status)])),
                Ok((status, _)) => all.push((name, status)),
                Err(why) => failure = Some(why.context(format!("no copy answers. {name}"))),
            }
        }
        all.sort_by_key(|it| it.0);
        match failure.filter(|_| all.is_empty()) {
            Some(why) => Err(why),
            None => Ok(Self(all)),
        }
    }

    pub(super) fn serving(&self) -> Option<&(&'a str, CopyStatus)> {
        self.0.iter().find(|it| it.1.takes_clients())
    }

    /// Whether `--yes` may sign the only question of `count` copies. A host can replay the request for a restore, a
    /// gateway can hide the copy with the newest data, and a serving copy would lose its writes.
    pub(super) fn are_routine(&self, count: usize) -> bool {
        self.0.len() == count
            && self.serving().is_none()
            && self.0.iter().all(|it| !it.1.is_restoring)
    }

    pub(super) fn holder(&self) -> Result<&(&'a str, CopyStatus)> {
        self.serving()
            .or(self.0.iter().find(|it| it.1.is_mounted))
            .context("no copy has the volume. See `synod app status`")
    }

    /// The distinct lines. A copy that has mounted the volume has served last, so only its lines count if it has any.
    pub(super) fn questions(&self) -> Vec<Question<'_>> {
        let has_holder = self
            .0
            .iter()
            .any(|(_, it)| it.is_mounted && it.questions().next().is_some());
        let mut all = Vec::<Question<'_>>::new();
        let copies = self.0.iter().filter(|(_, status)| {
            (status.is_mounted || !has_holder)
                && !status.is_overtaken_by(self.0.iter().map(|it| &it.1))
        });
        for (copy, status) in copies {
            for (action, line) in status.questions() {
                if all.iter().all(|it| it.line != line) {
                    all.push(Question { copy, action, line });
                }
            }
        }
        all
    }
}

/// Includes the given-up copies that answer again, and warns of each. Returns whether there is one.
pub(super) async fn recall(address: &mut AppAddress) -> bool {
    let names = address.recall().await;
    for name in &names {
        output::warn(&plain(&format!(
            "warning: {name} was declared lost, but answers again, and may have the newest data. If it comes to serve, \
             stop its CVM with your provider's tool, so that a new copy takes over"
        )));
    }
    !names.is_empty()
}

/// What a copy says about its state, without the advice for guard's own command line.
pub(super) fn reasons(status: &CopyStatus) -> impl Iterator<Item = String> {
    let is_advice = |line: &str| {
        [
            "signs this line:",
            "Synod guard approval: ",
            "synod guard approve",
        ]
        .iter()
        .any(|it| line.contains(it))
    };
    status
        .details
        .iter()
        .filter(move |it| !is_advice(it))
        .map(|it| plain(it))
}

pub(super) fn choices(questions: &[Question<'_>]) -> String {
    let shown = |it: &Question<'_>| {
        let action = it
            .action
            .rsplit_once(", the owner ")
            .map_or(it.action, |it| it.0);
        let action = action
            .rsplit_once(". To ")
            .map_or(action, |it| it.1)
            .trim_start_matches("To ");
        format!("  {}  on {}: {}\n", it.id(), plain(it.copy), plain(action))
    };
    questions.iter().map(shown).collect()
}

pub(super) async fn run(name: &str, args: &ArgMatches) -> Result<()> {
    let (mut address, as_json) = (deployment::application(args)?, args.get_flag("json"));
    if name == "status" {
        recall(&mut address).await;
        return status(&address, as_json).await;
    }
    let copies = Copies::ask(&address).await?;
    let snapshots = &copies.holder()?.1.snapshots;
    let rows = snapshots.iter().map(|it| {
        [
            it.number.to_string(),
            utc(it.time_s),
            format!("{} KiB", it.size_bytes.div_ceil(1024)),
        ]
    });
    Ok(output::write(&match as_json {
        true => output::json(snapshots)?,
        false => output::table(["SNAPSHOT", "TIME", "SIZE"], &Vec::from_iter(rows)),
    })?)
}

async fn status(address: &AppAddress, as_json: bool) -> Result<()> {
    let (mut rows, mut notes, mut copies, mut all) =
        (Vec::new(), String::new(), Copies(Vec::new()), json!({}));
    for (name, status) in address.statuses().await {
        match status {
            Ok(status) => {
                rows.push([name, &status.state.to_string(), &status.compose_hash].map(plain));
                notes.extend(reasons(&status).map(|it| format!("{}: {it}\n", plain(name))));
                all[name] = json!(status);
                copies.0.push((name, status));
            }
            Err(why) => {
                rows.push([name, "unreachable", "-"].map(plain));
                notes += &(plain(&format!("{name}: {why:#}")) + "\n");
                all[name] = json!({ "state": "unreachable", "details": [format!("{why:#}")] });
            }
        }
    }
    let questions = copies.questions();
    if !questions.is_empty() {
        notes += &format!("`synod app approve` can sign:\n{}", choices(&questions));
    }
    output::write(&match as_json {
        true => output::json(&all)?,
        false => output::table(["COPY", "STATE", "COMPOSE HASH"], &rows) + &notes,
    })?;
    ensure!(
        copies.0.iter().any(|it| it.1.state == CopyState::Serving),
        "no copy serves"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy(state: &str, is_mounted: bool, began_with_restore: bool) -> CopyStatus {
        let question = ["To start:", "Synod guard approval: start"];
        CopyStatus {
            state: CopyState::parse(state),
            details: match state {
                "blocked" => question.map(str::to_owned).into(),
                _ => Vec::new(),
            },
            is_mounted,
            began_with_restore,
            ..CopyStatus::default()
        }
    }

    #[test]
    fn a_frozen_copy_needs_an_explicit_choice_beside_a_serving_or_silent_one() {
        for (other, count, is_routine) in [
            ("standby", 2, true),
            ("standby", 3, false),
            ("serving", 2, false),
        ] {
            let other = copy(other, other == "serving", false);
            let copies = Copies(vec![("a", copy("blocked", true, false)), ("b", other)]);
            assert_eq!(copies.are_routine(count), is_routine);
        }
    }

    #[test]
    fn a_question_is_not_offered_once_another_copy_serves_in_its_place() {
        for (asking, other, count) in [
            (copy("blocked", false, false), "standby", 1),
            (copy("blocked", false, false), "serving", 0),
            (copy("blocked", true, false), "serving", 1),
            (copy("blocked", false, true), "serving", 1),
        ] {
            let other = copy(other, other == "serving", false);
            let copies = Copies(vec![("a", asking), ("b", other)]);
            assert_eq!(copies.questions().len(), count);
        }
    }
}
