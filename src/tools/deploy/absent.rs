//! `--absent`: finds the CVMs that are lost, and gives up those that the owner names. A host that is gone cannot
//! confirm that it has deleted its CVM.

use crate::address::AppAddress;
use crate::file::Spec;
use crate::journal::{Cvm, Folder, Journal};
use crate::nodes;
use crate::provider::{Provider, Unreachable};
use anyhow::{Result, bail, ensure};
use synod_api::types::CopyState;
use synod_command::output::{warn, warn_once};
use synod_command::say;

const ALL: &str = "all";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    /// It answers, or its host lists it as running.
    Running,
    Stopped,
    /// Its host answers, and does not list it.
    Unlisted,
    /// Its host does not answer, and has left the file.
    HostGone,
    /// Its host does not answer, and the file still puts the CVM there, so no successor could be ordered.
    HostSilent,
    /// The file no longer puts it on its host, which does not show it, but it may exist: its node or standby answers,
    /// the host's answer is unusable, or the silent host is still in the file for other CVMs. Only its exact name gives
    /// it up.
    Doubtful,
}

impl Presence {
    fn describe(self) -> &'static str {
        match self {
            Self::Running => "it is running",
            Self::Stopped => "its host lists it as stopped",
            Self::Unlisted => "its host does not list it",
            Self::HostGone => "its former host does not answer",
            Self::HostSilent => {
                "its host does not answer. If that host is gone for good, put its successor into the file"
            }
            Self::Doubtful => "its former host does not show it, but it may still run",
        }
    }

    fn is_lost(self) -> bool {
        matches!(self, Self::Unlisted | Self::HostGone)
    }
}

/// How `--absent` names a CVM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Naming {
    Exact,
    /// By its first name, as `synod-3` names `synod-3-r1`.
    FirstName,
    All,
}

/// The CVMs of the nodes, or those of one application.
pub(super) struct Group<'a> {
    /// The whole file. `spec` has only this group's hosts.
    pub deployment: &'a Spec,
    pub spec: &'a Spec,
    pub folder: &'a Folder,
    pub provider: &'a Provider<'a>,
}

impl Group<'_> {
    /// Asks about each CVM that may exist.
    pub(super) async fn survey(&self, journal: &Journal) -> Result<Vec<(Cvm, Presence)>> {
        let mut found = Vec::new();
        for cvm in journal.cvms.iter().filter(|it| !it.is_deleted) {
            if self.provider.was_ordered(cvm)? {
                found.push((cvm.clone(), self.presence(journal, cvm).await?));
            }
        }
        Ok(found)
    }

    async fn presence(&self, journal: &Journal, cvm: &Cvm) -> Result<Presence> {
        let app = journal.contract.as_ref().map(|it| it.parse()).transpose()?;
        let is_wanted = self
            .spec
            .nodes
            .get(&cvm.node)
            .is_some_and(|it| it.host == cvm.host);
        let by_host = match self.provider.find(cvm, app) {
            Ok(Some(vm)) if vm.is_stopped() => return Ok(Presence::Stopped),
            Ok(Some(_)) => return Ok(Presence::Running),
            Ok(None) => Presence::Unlisted,
            Err(why) if is_wanted && why.is::<Unreachable>() => Presence::HostSilent,
            Err(why) if is_wanted => return Err(why),
            Err(why) => on_former_host(self.deployment, &cvm.host, &why),
        };
        // The other nodes have a node's data, but any copy except a standby may have the only newest.
        let has_own_data = match self.spec.application {
            Some(_) => {
                let address = AppAddress::read(&self.folder.path)?.unwrap_or_default();
                let status = address.status(&cvm.name).await.ok();
                status.map(|(it, _)| it.is_mounted || it.state != CopyState::Standby)
            }
            None => (nodes::status(self.folder, cvm.url.as_deref()).await.is_ok()).then_some(false),
        };
        Ok(match has_own_data {
            None => by_host,
            Some(false) if !is_wanted => Presence::Doubtful,
            Some(_) => Presence::Running,
        })
    }

    /// Marks the lost CVMs that `words` name as deleted. The caller saves the journal once the owner agrees.
    pub(super) async fn give_up(&self, journal: &mut Journal, words: &[String]) -> Result<()> {
        for index in 0..journal.cvms.len() {
            let cvm = &journal.cvms[index];
            let Some(naming) = naming(words, journal, cvm) else {
                continue;
            };
            let presence = self.presence(journal, cvm).await?;
            let (name, why) = (&cvm.name, presence.describe());
            if gives_up(naming, cvm, presence)? {
                show(cvm, presence)?;
                journal.cvms[index].is_deleted = true;
            } else if naming == Naming::FirstName {
                say!("absent     {name} is not declared lost: {why}");
            }
        }
        Ok(())
    }
}

/// See `Facts::omitted_logs`.
pub(super) async fn omitted_logs(spec: &Spec, folder: &Folder, journal: &Journal) -> Vec<String> {
    let mut names = Vec::new();
    for cvm in journal.cvms.iter().filter(|it| it.url.is_some()) {
        let wanted = spec.nodes.get(&cvm.node);
        let is_omitted = match cvm.is_deleted {
            false => wanted.is_none_or(|it| it.host != cvm.host),
            true => cvm.is_adopted && nodes::status(folder, cvm.url.as_deref()).await.is_ok(),
        };
        names.extend(is_omitted.then(|| cvm.name.clone()));
    }
    names
}

/// The presence of a CVM that the file no longer puts on `host`, if asking that host has failed with `why`.
fn on_former_host(deployment: &Spec, host: &str, why: &anyhow::Error) -> Presence {
    let of_applications = deployment
        .applications
        .iter()
        .flat_map(|it| it.hosts.values());
    let mut tables = deployment.nodes.values().chain(of_applications);
    match why.is::<Unreachable>() && tables.all(|it| it.host != host) {
        true => Presence::HostGone,
        false => Presence::Doubtful,
    }
}

/// Shows a CVM that the plan gives up.
pub(super) fn show(cvm: &Cvm, presence: Presence) -> Result<()> {
    let (name, host) = (&cvm.name, &cvm.host);
    say!("absent     {name}: {}", presence.describe());
    if presence == Presence::Doubtful {
        warn(&format!(
            "warning: {name} may still run, and be billed. Ask the operator of {host} to remove it"
        ));
    }
    Ok(())
}

/// Warns of a CVM that was given up, and that its host lists again.
pub(super) fn warn_of_return(cvm: &Cvm) {
    warn_once(format!(
        "warning: {} was declared lost, but its host lists it again. Its disk may have writes that exist nowhere else, so it \
         stays, and may be billed. If you do not need them, remove the CVM with your provider's tool",
        cvm.name
    ));
}

/// A CVM's name without the suffix that [`Journal::assign`] gives a successor.
fn first_name(name: &str) -> &str {
    let parts = name.rsplit_once("-r");
    let parts = parts.filter(|(_, number)| number.parse::<u64>().is_ok());
    parts.map_or(name, |(first, _)| first)
}

fn naming(words: &[String], journal: &Journal, cvm: &Cvm) -> Option<Naming> {
    let is_named = |name: &str| words.iter().any(|it| it.eq_ignore_ascii_case(name));
    let first = first_name(&cvm.name);
    let mut remaining = journal.cvms.iter().filter(|it| !it.is_deleted);
    if cvm.is_deleted {
        None
    } else if is_named(&cvm.name) {
        Some(Naming::Exact)
    } else if is_named(first) && remaining.all(|it| it.name != first) {
        Some(Naming::FirstName)
    } else {
        is_named(ALL).then_some(Naming::All)
    }
}

fn gives_up(naming: Naming, cvm: &Cvm, presence: Presence) -> Result<bool> {
    let (name, why) = (&cvm.name, presence.describe());
    match naming {
        Naming::Exact if presence.is_lost() || presence == Presence::Doubtful => Ok(true),
        Naming::Exact if presence == Presence::HostSilent => {
            bail!(Unreachable(format!(
                "--absent cannot declare {name} lost yet"
            )))
        }
        Naming::Exact => bail!("{name} is not lost: {why}. Remove it from --absent"),
        // An order that was never listed may still arrive, so a repeated command must not give it up.
        Naming::FirstName | Naming::All => Ok(presence.is_lost() && cvm.url.is_some()),
    }
}

/// Whether `words` give up all of these CVMs.
pub(super) fn gives_up_all(words: &[String], journal: &Journal, found: &[(Cvm, Presence)]) -> bool {
    found.iter().all(|(cvm, presence)| {
        naming(words, journal, cvm).is_some_and(|it| gives_up(it, cvm, *presence).unwrap_or(false))
    })
}

/// Fails unless each word is `all`, or a name that one of the journals has used.
pub(super) fn check_names(words: &[String], journals: &[&Journal]) -> Result<()> {
    let cvms = || journals.iter().flat_map(|it| &it.cvms);
    let names = Vec::from_iter(cvms().filter(|it| !it.is_deleted).map(|it| &*it.name));
    for word in words.iter().filter(|it| !it.eq_ignore_ascii_case(ALL)) {
        ensure!(
            cvms().any(|it| it.name.eq_ignore_ascii_case(word)),
            "--absent: this deployment has no CVM named {word}. Its CVMs are: {}",
            if names.is_empty() {
                "none".to_owned()
            } else {
                names.join(", ")
            }
        );
    }
    Ok(())
}

/// Lists the CVMs that cannot be reached, and the option that gives them up. It is `None` if there are none.
pub(super) fn advice(found: &[(Cvm, Presence)]) -> Option<String> {
    let exists = |it: Presence| matches!(it, Presence::Running | Presence::Stopped);
    let missing = Vec::from_iter(found.iter().filter(|it| !exists(it.1)));
    let value = match missing[..] {
        [] => return None,
        [_, _, ..]
            if missing
                .iter()
                .all(|it| it.0.url.is_some() && it.1 != Presence::Doubtful) =>
        {
            ALL.to_owned()
        }
        _ => Vec::from_iter(missing.iter().map(|it| &*it.0.name)).join(","),
    };
    let line =
        |(cvm, presence): &&(Cvm, Presence)| format!("  {}: {}\n", cvm.name, presence.describe());
    Some(format!(
        "These CVMs cannot be reached:\n{}If they are lost for good, and none is still being created, pass --absent {value}",
        String::from_iter(missing.iter().map(line))
    ))
}

#[cfg(test)]
mod tests {
    use super::Presence::{Doubtful, HostGone, HostSilent, Running, Stopped, Unlisted};
    use super::*;

    /// `synod-1`, and `synod-3-r1` in place of `synod-3`.
    fn journal() -> Journal {
        let mut journal = Journal::default();
        for (node, host) in [(1, "a"), (3, "b"), (3, "c")] {
            let index = journal.assign("synod", node, host);
            journal.cvms[index].url = Some(host.to_owned());
        }
        journal.cvms[1].is_deleted = true;
        journal
    }

    fn given_up(journal: &Journal, word: &str, presence: Presence) -> Vec<String> {
        let is_chosen =
            |cvm: &&Cvm| gives_up_all(&[word.to_owned()], journal, &[((*cvm).clone(), presence)]);
        let chosen = journal.cvms.iter().filter(is_chosen);
        chosen.map(|it| it.name.clone()).collect()
    }

    #[test]
    fn only_a_lost_cvm_is_given_up() {
        let journal = journal();
        for (word, names) in [
            ("all", &["synod-1", "synod-3-r1"][..]),
            ("Synod-1", &["synod-1"]),
            ("synod-3", &["synod-3-r1"]),
            ("synod-3-r1", &["synod-3-r1"]),
        ] {
            for presence in [Unlisted, HostGone] {
                assert_eq!(given_up(&journal, word, presence), names);
            }
            for presence in [Running, Stopped, HostSilent] {
                assert!(given_up(&journal, word, presence).is_empty());
                assert!(gives_up(Naming::Exact, &journal.cvms[0], presence).is_err());
            }
        }
    }

    #[test]
    fn a_successor_needs_its_own_name_beside_its_predecessor_or_before_its_first_boot() {
        let mut both = journal();
        both.cvms[1].is_deleted = false;
        assert_eq!(given_up(&both, "synod-3", Unlisted), ["synod-3"]);
        let mut ordered = journal();
        ordered.cvms[2].url = None;
        assert!(given_up(&ordered, "synod-3", Unlisted).is_empty());
        assert_eq!(given_up(&ordered, "all", Unlisted), ["synod-1"]);
        assert_eq!(given_up(&ordered, "synod-3-r1", Unlisted), ["synod-3-r1"]);
    }

    #[test]
    fn a_cvm_that_may_still_run_needs_its_exact_name() {
        let journal = journal();
        assert!(given_up(&journal, "all", Doubtful).is_empty());
        assert!(given_up(&journal, "synod-3", Doubtful).is_empty());
        assert_eq!(given_up(&journal, "synod-3-r1", Doubtful), ["synod-3-r1"]);
    }

    #[test]
    fn a_host_is_gone_only_if_it_is_silent_and_in_no_table() {
        let file = crate::file::template(crate::Kind::Simulator);
        let spec = crate::file::parse(file.as_bytes()).unwrap();
        let silence = anyhow::anyhow!(Unreachable(String::new()));
        assert_eq!(on_former_host(&spec, "9", &silence), HostGone);
        assert_eq!(
            on_former_host(&spec, &spec.nodes[&1].host, &silence),
            Doubtful
        );
        assert_eq!(
            on_former_host(&spec, "9", &anyhow::anyhow!("several CVMs")),
            Doubtful
        );
    }

    #[test]
    fn an_unknown_name_is_refused_with_the_real_ones() {
        let check = |word: &str| check_names(&[word.to_owned()], &[&journal()]);
        assert!(check("all").is_ok() && check("synod-3").is_ok());
        let refusal = check("db-1").unwrap_err().to_string();
        assert!(refusal.ends_with("synod-1, synod-3-r1"), "{refusal}");
    }
}
