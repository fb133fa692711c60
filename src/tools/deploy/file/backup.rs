//! The table `[backup]`. Its keys become options of the nodes, except the credentials, which become a variable.

use super::section::{Section, Setting};
use super::{Kind, Spec};
use anyhow::{Context, Result, anyhow, bail};
use std::path::Path;
use synod_bucket::{Bucket, Credentials, Location};
use synod_chain::Roots;
use synod_command::{owner, variable};

const FILE_LEN_MAX: u64 = 64 << 10;

#[derive(Clone)]
pub(crate) struct Backup {
    /// [`load`] makes a folder relative to the working directory.
    pub location: Location,
    /// `KEY_ID:SECRET` once it is loaded. Only a bucket has it.
    pub secret: Option<String>,
    /// The path of a PEM file.
    ca: Option<String>,
    pub roots: Roots,
    line: usize,
}

impl Backup {
    pub(crate) fn open(&self) -> Result<Bucket> {
        let credentials = self.secret.as_deref().map(str::parse::<Credentials>);
        let credentials = credentials.transpose().map_err(|why| anyhow!(why))?;
        Ok(Bucket::open(
            &self.location,
            credentials.as_ref(),
            &self.roots,
        )?)
    }
}

fn setting(line: usize, key: &str, value: String) -> Setting {
    Setting {
        line,
        is_policy: false,
        name: format!("backup-{key}"),
        value: value.into(),
    }
}

pub(super) fn read(top: &mut Section<'_>, spec: &mut Spec) {
    for it in &spec.settings {
        if let Some(key) = it.name.strip_prefix("backup-") {
            top.report(
                "options",
                format!("write {} as `{key}` in the table [backup]", it.name),
            );
        }
    }
    if top.is_none("backup") {
        return;
    }
    if !top.has("backup") && !top.has("cluster") && spec.provider != Kind::Simulator {
        top.omit(
            "backup",
            "without backups, the loss of all disks loses all data. Add the table [backup] (docs/cluster/backup.md), or write \
             backup = \"none\" above the first table",
        );
    }
    let Some(mut table) = top.table("backup") else {
        return;
    };
    let text = |it: &str| (!it.is_empty()).then(|| it.to_owned()).context("empty");
    let to = table.required("to", |it| {
        it.parse::<Location>().map(|at| Some((at, it.to_owned())))
    });
    let (secret, ca) = (
        table.optional("credentials", text),
        table.optional("ca", text),
    );
    let schedule = ["interval", "keep"].map(|key| {
        let value = table.optional(key, text)?;
        if let Some(why) = synod_input::missing_unit(&format!("backup-{key}"), &value) {
            table.report(key, why);
        }
        Some(setting(table.line_of(key), key, value))
    });
    if let Some((location, mut to)) = to {
        let mistake = match &location {
            Location::S3(_) => secret
                .is_none()
                .then_some("a bucket needs `credentials`, such as \"file:bucket.key\""),
            Location::Folder(_) if spec.provider != Kind::Simulator => {
                Some("a folder in a CVM would be lost with its disk. Write the URL of a bucket")
            }
            Location::Folder(path) => {
                // The simulator's nodes run in the directory beside the deployment file.
                to = Path::new("..").join(path).display().to_string();
                (secret.is_some() || ca.is_some())
                    .then_some("a folder takes neither `credentials` nor `ca`")
            }
        };
        if let Some(mistake) = mistake {
            table.report("to", mistake);
        }
        spec.settings.push(setting(table.line_of("to"), "to", to));
        spec.settings.extend(schedule.into_iter().flatten());
        spec.backup = Some(Backup {
            location,
            secret,
            ca,
            roots: Roots::default(),
            line: table.line_of("ca"),
        });
    }
    table.finish();
}

/// Reads the files that the table names. `base` is the folder of the deployment file. No error quotes the secret.
pub(crate) fn load(spec: &mut Spec, base: &Path) -> Result<()> {
    let Some(backup) = &mut spec.backup else {
        return Ok(());
    };
    let checked = backup.location.check_folder(base);
    checked.map_err(|why| anyhow!("[backup]: `to`: {why}"))?;
    if let Location::Folder(path) = &mut backup.location {
        *path = base.join(&*path);
    }
    if let Some(source) = &mut backup.secret {
        *source = secret(source, base).context("[backup]: cannot read `credentials`")?;
    }
    if let Some(path) = &backup.ca {
        let pem = file(path, base).context("[backup]: cannot read `ca`")?;
        backup.roots = Roots::from_pem(&pem).map_err(|why| anyhow!("[backup]: `ca`: {why}"))?;
        spec.settings.push(setting(backup.line, "ca", pem));
    }
    Ok(())
}

pub(crate) fn file(path: &str, base: &Path) -> Result<String> {
    let path = base.join(synod_input::path(path, variable("HOME").as_deref())?);
    let bytes = owner::read(&path, FILE_LEN_MAX).with_context(|| path.display().to_string())?;
    Ok(synod_input::secret(&bytes)?)
}

pub(crate) fn secret(source: &str, base: &Path) -> Result<String> {
    let text = match source.split_once(':') {
        Some(("file", path)) => file(path, base)?,
        Some(("env", name)) => {
            variable(name.trim()).with_context(|| format!("the variable {name} is not set"))?
        }
        _ => bail!("write file:PATH or env:NAME, and put KEY_ID:SECRET there"),
    };
    text.parse::<Credentials>().map_err(|why| anyhow!(why))?;
    Ok(text.trim().to_owned())
}
