//! Protects the compose file of an `[app.NAME]`, as `synod compose protect` does for a whole application.

use super::notes::Notes;
use super::{
    HEADER, flags, image, local, platform, previous_output, read_text, require_passed, source,
    whole,
};
use crate::Published;
use crate::provider::{COMPOSE_JSON, COMPOSE_YAML};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use synod_audit::compose::application::client::{Client, Flags, Kind};
use synod_audit::compose::application::outer;
use synod_compose::Application;
use synod_compose::files::Files;

/// The folder of the private files, within the application's.
const ITEMS: &str = "files";

pub(crate) struct Input<'a> {
    pub compose: &'a Path,
    /// The file with the values of the variables. Only the default, `.env`, may be missing.
    pub variables: &'a Path,
    pub cluster: &'a Published,
    /// It has the last output, if there is one.
    pub folder: &'a Path,
    pub has_had_cvm: bool,
    pub synod_image: &'a str,
    /// Options of guard, which include the hash of the variables' secret.
    pub words: &'a [String],
    /// See [`super::Options::parse`].
    pub parse: fn(Kind, &Flags) -> Result<()>,
}

pub(crate) struct Output {
    /// The outer file.
    pub yaml: String,
    pub flags: Flags,
    pub application: Application,
    pub imports: BTreeMap<String, PathBuf>,
    pub domains: super::ingress::Domains,
    /// The variables that carry the files, the application's own variables and a registry's login.
    pub packed: Vec<(String, String)>,
    /// The names in the file of variables that the application does not use.
    pub unused: Vec<String>,
    pub summary: Vec<String>,
    pub warnings: Vec<String>,
}

/// What Docker has last said about each image. The compose hash then stays the same on a machine that lacks one.
#[derive(Default)]
struct Images {
    last: BTreeMap<String, Value>,
    now: BTreeMap<String, Value>,
}

impl Images {
    const FILE: &str = "images.json";

    fn load(folder: &Path) -> Self {
        let last = std::fs::read(folder.join(Self::FILE))
            .ok()
            .and_then(|it| serde_json::from_slice(&it).ok());
        Self {
            last: last.unwrap_or_default(),
            ..Self::default()
        }
    }

    fn inspect(&mut self, name: &str) -> Option<Value> {
        let about = image::docker(name).or_else(|| self.last.get(name).cloned())?;
        self.now.insert(name.to_owned(), about.clone());
        Some(about)
    }

    fn save(&self, folder: &Path, warnings: &mut Vec<String>) -> Result<()> {
        for (name, about) in &self.now {
            if self
                .last
                .get(name)
                .is_some_and(|it| it["Id"] != about["Id"])
            {
                warnings.push(format!("{name} is another image than in the last run. To keep that one, name its digest"));
            }
        }
        Ok(std::fs::write(
            folder.join(Self::FILE),
            serde_json::to_string(&self.now)?,
        )?)
    }
}

pub(crate) fn protect(input: &Input<'_>) -> Result<Output> {
    // It asks the cluster on a runtime of its own, which cannot start on the caller's thread.
    let result = std::thread::scope(|scope| scope.spawn(|| generate(input)).join());
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn generate(input: &Input<'_>) -> Result<Output> {
    let (place, folder) = (input.compose.to_string_lossy(), input.folder);
    let beside = input.compose.with_file_name("");
    let file =
        source::read(&read_text("`compose`", &place)?, &beside).context(place.to_string())?;
    let previous = previous_output(
        input.compose,
        &folder.join(COMPOSE_JSON),
        &folder.join(COMPOSE_YAML),
    )?;
    let known = RefCell::new(Images::load(folder));
    let plan = whole::Plan {
        deployment: input.cluster,
        folder: &beside,
        synod_image: input.synod_image,
        words: input.words,
        secret: &folder.join(crate::secrets::SECRET),
        variables: Some(input.variables),
        previous: &previous,
        items: &folder.join(ITEMS),
        may_have_data: input.has_had_cvm,
        inspect: &|image| known.borrow_mut().inspect(image),
        addresses: whole::Addresses::OnlyInVariables,
        clients: whole::Clients::Remote,
    };
    let mut notes = Notes::default();
    let whole = whole::protect(file, &plan, &mut notes);
    let whole = notes.require(&place, whole)?;
    // These concern options that the user has typed. Here they come from the file and the cluster.
    notes.warnings.retain(|it| !it.starts_with("--"));
    let (file, yaml) = (&whole.outer, format!("{HEADER}{}", whole.outer));
    let summary = require_passed(&yaml, &place, &mut notes)?;
    let mut warnings = notes.warnings;
    warnings.extend(platform::check_with_engine(&whole.application, &place)?);
    let flags = Client::read(Kind::Guard, file.get("services").get(outer::SERVICE))?.flags;
    ensure!(
        !flags.contains_key("bucket") || input.words.iter().any(|it| it.starts_with("--bucket=")),
        "its data is in a bucket. Put `bucket` back"
    );
    if let Ok(earlier) = Client::read(Kind::Guard, previous.get("services").get(outer::SERVICE)) {
        ensure!(
            earlier.value("counter") == flags::value(&flags, "counter"),
            "with another --counter, it would start with no data. Remove that option, or give the application a new name"
        );
    }
    known.borrow().save(folder, &mut warnings)?;
    let mut complete = flags.clone();
    complete.extend(
        flags::value(&flags, "rpc-hosts")
            .map(|_| ("rpc".to_owned(), Some("https://rpc.example".to_owned()))),
    );
    (input.parse)(Kind::Guard, &complete)?;
    local::store(&whole.files, &folder.join(ITEMS))?;
    Ok(Output {
        yaml,
        flags,
        application: whole.application,
        imports: whole.imports,
        domains: whole.domains,
        packed: whole.packed,
        unused: whole.unused,
        summary: [summary, whole.free_text].concat(),
        warnings,
    })
}

/// Stores the private files of a version that is about to run, which may be an earlier one, and records its volumes.
pub(crate) fn record(folder: &Path, application: &Application, files: &Files) -> Result<()> {
    let items = folder.join(ITEMS);
    local::store(files, &items)?;
    super::first_files::FirstFiles::record(&items, application).map(drop)
}

/// The KMS of the cluster's nodes, in hex. It is `None` during a rotation.
pub(crate) fn kms_id(cluster: &Published) -> Option<String> {
    flags::kms_id(cluster)
}
