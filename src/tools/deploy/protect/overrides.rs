//! Notices an override file beside the Docker Compose file, which Synod does not read.

use anyhow::{Result, ensure};
use std::path::Path;
use synod_compose::Yaml;
use synod_compose::syntax::{Mount, Source};

/// Docker Compose would merge these into the file beside them.
const OVERRIDES: [&str; 4] = [
    "compose.override.yaml",
    "compose.override.yml",
    "docker-compose.override.yaml",
    "docker-compose.override.yml",
];

/// Docker Compose merges an override file into the main one, but only the main one is measured. Fails if the application
/// would so lose a volume.
pub(super) fn check(file: &Yaml, folder: &Path, warnings: &mut Vec<String>) -> Result<()> {
    for name in OVERRIDES {
        let Ok(text) = std::fs::read_to_string(folder.join(name)) else {
            continue;
        };
        let merged = Yaml::parse(&text).unwrap_or_default();
        for (service, extra) in merged.get("services").entries() {
            let main = file.get("services").get(service);
            let is_lost = |it: &Mount| {
                matches!(it.source, Source::Volume(_))
                    && Mount::all(main).iter().all(|own| own.target != it.target)
            };
            if let Some(Mount { target, .. }) = Mount::all(extra).into_iter().find(is_lost) {
                ensure!(
                    main.is_null(),
                    "service {service}: only {name} mounts a volume at {target}, so each start would begin without its \
                     data. Move that mount into the main file, or rename {name}"
                );
            }
        }
        warnings.push(format!(
            "{name} is ignored. Move what the application needs into its main file"
        ));
    }
    Ok(())
}
