//! Notices an override file beside the Docker Compose file, which Synod does not read.

use anyhow::{Context, Result, bail};
use std::path::Path;
use synod_compose::Yaml;
use synod_compose::syntax::Mount;

/// Docker Compose would merge these into the file beside them.
const OVERRIDES: [&str; 4] = [
    "compose.override.yaml",
    "compose.override.yml",
    "docker-compose.override.yaml",
    "docker-compose.override.yml",
];

/// Docker Compose merges an override file into the main one, but only the main one is measured. Fails if the application
/// would so lose a writable mount.
pub(super) fn check(file: &Yaml, folder: &Path, warnings: &mut Vec<String>) -> Result<()> {
    for name in OVERRIDES {
        let Ok(text) = std::fs::read_to_string(folder.join(name)) else {
            continue;
        };
        // Only Docker Compose knows these tags, which say how a key is merged.
        let text = text.replace(" !override", " ").replace(" !reset", " ");
        let merged = Yaml::parse(&text)
            .with_context(|| format!("{name} may mount data, but cannot be read"))?;
        for (service, extra) in merged.get("services").entries() {
            let main = file.get("services").get(service);
            let is_lost = |item: &&Yaml| {
                let mount = Mount::of(item);
                !mount.is_read_only
                    && item.get("type").text() != Some("tmpfs")
                    && !main
                        .get("volumes")
                        .items()
                        .iter()
                        .any(|own| target(own) == target(item))
            };
            if let Some(item) = extra
                .get("volumes")
                .items()
                .iter()
                .find(is_lost)
                .filter(|_| !main.is_null())
            {
                bail!(
                    "service {service}: only {name} has the writable mount at {}, so each start would begin without its \
                     data. Move that mount into the main file, add :ro, or rename {name}",
                    target(item)
                );
            }
        }
        warnings.push(format!(
            "{name} is ignored. Move what the application needs into its main file"
        ));
    }
    Ok(())
}

/// The source of a mount can be a variable with a colon, as in `${DATA:-./data}:/data`.
fn target(item: &Yaml) -> String {
    match item
        .text()
        .and_then(|it| it.split_once('}')?.1.split_once(":/"))
    {
        Some((_, rest)) => Mount::of(&format!("source:/{rest}").into()).target,
        None => Mount::of(item).target,
    }
}
