//! Reads the options for scheduled backups. No message repeats the credentials.

use super::measured;
use super::resolver::Resolver;
use std::path::Path;
use std::time::Duration;
use synod_bucket::{Credentials, Location};
use synod_chain::Roots;

const CREDENTIALS: &str = "backup-credentials";
const INTERVAL_DEFAULT_MS: u64 = 3_600_000;
const INTERVAL_MIN_MS: u64 = 1_000;
const INTERVAL_MAX_MS: u64 = 7 * 86_400_000;
const KEEP_DEFAULT: usize = 14;
const KEEP_MAX: u64 = 1_000;

/// The options of a node that has a destination for backups.
#[derive(Clone, Debug)]
pub(crate) struct BackupOptions {
    pub location: Location,
    pub credentials: Option<Credentials>,
    pub roots: Roots,
    pub interval: Duration,
    pub keep: usize,
}

impl Resolver<'_> {
    pub(super) fn backup(&mut self) -> Option<BackupOptions> {
        let faults = self.faults.len();
        let location = self.optional("backup-to").and_then(|value| {
            let problem = "this is not the address of a bucket or a folder";
            let location = value
                .text
                .parse::<Location>()
                .and_then(|it| match self.has_files() {
                    true => it.check_folder(Path::new(".")).map(|()| it),
                    false => Ok(it),
                });
            location
                .map_err(|remedy| self.reject(&value.origin, problem, remedy))
                .ok()
        });
        let credentials = self.backup_credentials();
        let roots = self.roots("backup-ca");
        let interval_ms =
            self.milliseconds_in("backup-interval", INTERVAL_MIN_MS..=INTERVAL_MAX_MS);
        let keep = self.number::<usize>("backup-keep", 1..=KEEP_MAX);
        if self.faults.len() > faults {
            return None;
        }
        let is_bucket = matches!(location, Some(Location::S3(_)));
        for (origin, is_unused) in [
            ("--backup-credentials", credentials.is_some() && !is_bucket),
            ("--backup-ca", roots != Roots::default() && !is_bucket),
            (
                "--backup-interval",
                interval_ms.is_some() && location.is_none(),
            ),
            ("--backup-keep", keep.is_some() && location.is_none()),
        ] {
            if is_unused {
                let remedy = "set --backup-to to a bucket's URL, or remove this option";
                self.reject(origin, "it has no effect", remedy);
            }
        }
        let is_unknown = !self.has_files() && self.is_left_to_host(CREDENTIALS);
        if is_bucket && credentials.is_none() && !is_unknown {
            let remedy = "set SYNOD_BACKUP_CREDENTIALS to KEY_ID:SECRET, or to file:PATH";
            self.reject("--backup-to", "the bucket has no credentials", remedy);
        }
        Some(BackupOptions {
            location: location?,
            credentials,
            roots,
            interval: Duration::from_millis(interval_ms.unwrap_or(INTERVAL_DEFAULT_MS)),
            keep: keep.unwrap_or(KEEP_DEFAULT),
        })
    }

    fn backup_credentials(&mut self) -> Option<Credentials> {
        let value = self.optional(CREDENTIALS)?;
        let text = match value.text.strip_prefix("file:") {
            Some(_) if !self.has_files() => return None,
            Some(path) => measured::file(path, synod_input::secret)
                .map_err(|why| {
                    let problem = format!("cannot read the file: {why}");
                    self.reject(&value.origin, &problem, "check the path after file:");
                })
                .ok()?,
            None => value.text.clone(),
        };
        let invalid = |remedy| self.reject(&value.origin, "these are not credentials", remedy);
        text.parse::<Credentials>().map_err(invalid).ok()
    }
}

#[cfg(test)]
mod tests {
    use crate::config::Config;
    use crate::config::tests::{none, raw};

    const BUCKET: (&str, &str) = ("backup-to", "https://s3.example/bucket");

    #[test]
    fn no_backup_option_is_ignored_and_no_error_shows_a_secret() {
        for pairs in [
            &[BUCKET][..],
            &[("backup-to", "s3.example/bucket")],
            &[("backup-to", "https://id:hidden@s3.example/bucket")],
            &[("backup-credentials", "hidden"), BUCKET],
            &[("backup-credentials", "id:hidden"), ("backup-to", "folder")],
            &[("backup-interval", "1h")],
            &[("backup-keep", "3")],
            &[("backup-keep", "0"), ("backup-to", "folder")],
        ] {
            let faults = Config::resolve(&raw(pairs), &none).expect_err(pairs[0].0);
            assert_eq!(
                Vec::from_iter(faults.0.iter().map(|it| &it.origin[2..])),
                [pairs[0].0]
            );
            assert!(!faults.to_string().contains("hidden"), "{faults}");
        }
        let args = raw(&[BUCKET, ("backup-credentials", "id:hidden")]);
        let options = Config::resolve(&args, &none).unwrap().backup;
        assert!(options.is_some() && !format!("{options:?}").contains("hidden"));
    }
}
