//! The API token, and the secret that authenticates the nodes' variables.
//!
//! A host can replay any variables that held the current secret. So a new secret always comes with a new token, and the
//! old token is never encrypted beside it. The new token waits in its own file until the first node gets it, so that
//! `api-token` keeps working through the upgrade delay.

use super::file::Variables;
use super::journal::{Folder, Journal};
use anyhow::{Context, Result, ensure};
use rand_core::{OsRng, RngCore};
use std::io::Write;
use std::path::Path;
use synod_command::draft::Draft;

pub(super) const API_TOKEN: &str = "api-token";
pub(super) const NEXT_TOKEN: &str = "api-token.next";
/// The token of the nodes that have not restarted yet.
pub(super) const OLD_TOKEN: &str = "api-token.old";
pub(super) const SECRET: &str = "variables-secret";
const FILE_LEN_MAX: u64 = 4 << 10;

/// Loads or generates the secret, and returns the API token that the nodes are to get. It writes nothing.
pub(super) fn load(
    variables: &mut Variables,
    folder: &Folder,
    journal: &Journal,
) -> Result<String> {
    let read = |name| read(&folder.path.join(name));
    let stored = read(SECRET)?;
    if variables.is_wanted.unwrap_or(true) {
        variables.secret = Some(stored.clone().map_or_else(generate, Ok)?);
    }
    ensure!(
        variables.secret.is_some() || variables.operator_hashes.is_empty(),
        "`operator-hashes` has no effect. Set authenticate-variables = true, or remove it"
    );
    let current = read(API_TOKEN)?;
    let token = match is_changing(variables, journal) {
        // A waiting token may have leaked together with a secret that the owner has deleted since.
        true => read(NEXT_TOKEN)?.filter(|it| stored.is_some() && Some(it) != current.as_ref()),
        false => current,
    };
    token.map_or_else(generate, Ok)
}

/// Whether CVMs have had variables, but none has had this secret.
pub(super) fn is_changing(variables: &Variables, journal: &Journal) -> bool {
    let has_booted = journal
        .cvms
        .iter()
        .any(|it| it.runs.is_some() || it.url.is_some() || it.booted_after.is_some());
    has_booted && variables.secret.is_some() && variables.own_hash() != journal.secret_hash
}

/// Whether the nodes are to stop accepting variables that they have accepted so far.
pub(super) fn withdraws_access(variables: &Variables, journal: &Journal) -> bool {
    let mut earlier = journal.operator_hashes.iter();
    is_changing(variables, journal) || earlier.any(|it| !variables.operator_hashes.contains(it))
}

/// Stores what [`load`] has generated, once the owner has agreed to the plan.
pub(super) fn store(
    variables: &Variables,
    folder: &Folder,
    journal: &Journal,
    token: &str,
) -> Result<()> {
    let name = if is_changing(variables, journal) {
        NEXT_TOKEN
    } else {
        API_TOKEN
    };
    let secret = variables.secret.as_deref().map(|it| (SECRET, it));
    for (name, value) in [(name, token)].into_iter().chain(secret) {
        if read(&folder.path.join(name))?.as_deref() != Some(value) {
            folder.write(name, value)?;
        }
    }
    Ok(())
}

/// Records that a CVM is about to get the secret. After a crash before the journal is saved, the next run generates another
/// token, which is safe because no node has this one.
pub(super) fn begin_use(
    variables: &Variables,
    folder: &Folder,
    journal: &mut Journal,
) -> Result<()> {
    if is_changing(variables, journal) {
        if let (Some(token), None) = (folder.read(API_TOKEN)?, folder.read(OLD_TOKEN)?) {
            folder.write(OLD_TOKEN, &token)?;
        }
        std::fs::rename(folder.path.join(NEXT_TOKEN), folder.path.join(API_TOKEN))
            .with_context(|| format!("cannot rename {NEXT_TOKEN}"))?;
    }
    journal.needs_review |= withdraws_access(variables, journal);
    journal
        .operator_hashes
        .clone_from(&variables.operator_hashes);
    journal.secret_hash = variables.own_hash();
    journal.save(folder)
}

/// Returns the hash of an application's secret. It creates the file if there is none.
pub fn hash_of_secret(path: &Path) -> Result<String> {
    let is_new = !path.try_exists()?;
    let secret = read_or_create(path)?;
    if is_new {
        synod_command::output::warn(&format!(
            "Wrote a new secret to {}. Keep it private. Each copy needs it in the variable {}.",
            path.display(),
            synod_attest::variables::SECRET_VARIABLE
        ));
    }
    Ok(synod_attest::variables::hash(&secret))
}

/// Returns the random secret in a private file, which it creates if there is none.
pub(super) fn read_or_create(path: &Path) -> Result<String> {
    if !path.try_exists()? {
        let mut draft = Draft::create(path)?;
        draft.file.write_all(generate()?.as_bytes())?;
        draft.commit(path)?;
    }
    read(path)?.context("the file is gone")
}

/// The secret of an application's variables, which is created if there is none.
pub(super) fn of_application(folder: &Folder) -> Result<String> {
    if let Some(secret) = read(&folder.path.join(SECRET))? {
        return Ok(secret);
    }
    let secret = generate()?;
    folder.write(SECRET, &secret)?;
    Ok(secret)
}

fn generate() -> Result<String> {
    let mut bytes = [0; 32];
    OsRng.try_fill_bytes(&mut bytes)?;
    Ok(hex::encode(bytes))
}

/// Returns `None` if the file does not exist.
fn read(path: &Path) -> Result<Option<String>> {
    let failed = || format!("cannot read {}", path.display());
    if !path.try_exists().with_context(failed)? {
        return Ok(None);
    }
    let bytes = synod_command::owner::read(path, FILE_LEN_MAX).with_context(failed)?;
    let text = synod_input::text(&bytes).with_context(failed)?;
    let (text, is_plain) = (text.trim(), |c: char| {
        c.is_ascii_alphanumeric() || "+/=_-".contains(c)
    });
    ensure!(
        (32..=512).contains(&text.len()) && text.chars().all(is_plain),
        "{} must hold 32 to 512 characters of hex or base64. Delete it to get a new one",
        path.display()
    );
    Ok(Some(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Site {
        folder: Folder,
        journal: Journal,
        _dir: tempfile::TempDir,
    }

    impl Site {
        fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            Self {
                folder: Folder::open(dir.path().into()).unwrap(),
                journal: Journal::default(),
                _dir: dir,
            }
        }

        /// A run that pauses for the upgrade delay.
        fn agree(&mut self, is_wanted: Option<bool>) -> (Variables, String) {
            let mut variables = Variables {
                is_wanted,
                ..Variables::default()
            };
            let token = load(&mut variables, &self.folder, &self.journal).unwrap();
            store(&variables, &self.folder, &self.journal, &token).unwrap();
            self.journal.first_nonce = Some(0);
            (variables, token)
        }

        /// A whole run. Returns the secret and the token that the nodes get.
        fn deploy(&mut self, is_wanted: Option<bool>) -> (Option<String>, String) {
            let (variables, token) = self.agree(is_wanted);
            begin_use(&variables, &self.folder, &mut self.journal).unwrap();
            let index = self.journal.assign("synod", 1, "1");
            self.journal.cvms[index].booted_after = Some(0);
            assert_eq!(self.token(), token);
            (variables.secret, token)
        }

        fn token(&self) -> String {
            self.folder.read(API_TOKEN).unwrap().unwrap()
        }

        fn remove(&self, name: &str) {
            std::fs::remove_file(self.folder.path.join(name)).unwrap();
        }
    }

    #[test]
    fn a_new_cluster_has_a_secret_that_outlasts_its_tokens() {
        let mut site = Site::new();
        let first = site.deploy(None);
        assert!(first.0.is_some() && site.deploy(None) == first);
        site.remove(API_TOKEN);
        let second = site.deploy(None);
        assert!(second.0 == first.0 && second.1 != first.1 && !site.journal.needs_review);
    }

    #[test]
    fn a_cluster_that_gets_its_first_secret_keeps_its_token_through_the_delay() {
        let mut site = Site::new();
        let old = site.deploy(Some(false));
        assert!(old.0.is_none() && site.deploy(Some(false)) == old);
        let (variables, next) = site.agree(Some(true));
        assert!(next != old.1 && site.token() == old.1);
        assert_eq!(site.deploy(Some(true)), (variables.secret, next));
        assert!(site.journal.needs_review);
        assert_eq!(site.folder.read(OLD_TOKEN).unwrap(), Some(old.1));
    }

    #[test]
    fn removing_an_operator_needs_a_review_but_no_new_token() {
        let mut site = Site::new();
        let first = site.deploy(None);
        site.journal.operator_hashes.push("ab".repeat(32));
        assert!(site.deploy(None) == first && site.journal.needs_review);
    }

    #[test]
    fn no_token_is_sent_beside_two_secrets() {
        let mut site = Site::new();
        let first = site.deploy(None);
        site.remove(SECRET);
        let waiting = site.agree(None).1;
        site.remove(SECRET);
        let second = site.deploy(None);
        assert!(
            second.0.is_some() && second.0 != first.0 && ![first.1, waiting].contains(&second.1)
        );
        site.folder.write(SECRET, &"a".repeat(32)).unwrap();
        site.folder.write(NEXT_TOKEN, &second.1).unwrap();
        assert_ne!(site.deploy(None).1, second.1);
    }

    #[test]
    fn a_secret_that_is_found_again_during_the_delay_changes_nothing() {
        let mut site = Site::new();
        let first = site.deploy(None);
        site.remove(SECRET);
        site.agree(None);
        site.folder
            .write(SECRET, first.0.as_ref().unwrap())
            .unwrap();
        assert_eq!(site.deploy(None), first);
    }
}
