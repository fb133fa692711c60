//! How guard gets into a stock image. `synod compose protect` writes this, and the audit insists on it.
//!
//! dstack 0.5 and 0.6 have Docker Compose 2.26, which cannot mount one image in another's container. So a container of
//! Synod's image copies its binary to a volume first. The init script makes that happen at every boot, so a binary on
//! an old disk is replaced before it can run.

use synod_compose::Yaml;
pub use synod_compose::paths::SOCKET;

/// The name of the service that copies the binary, and of its volume.
pub const INSTALLER: &str = "synod-guard";
/// Where that volume is mounted.
pub const FOLDER: &str = "/synod-guard";
/// The dependency that starts a service only after the copy.
pub const INSTALLED: &str = "service_completed_successfully";
/// An option's value that is the file itself. Docker Compose ignores a change of `configs`, but not of a command.
pub const INLINE: &str = "text:";

/// The digest of an image that is named by one.
pub fn digest(image: &str) -> Option<&str> {
    let (name, digest) = image.split_once("@sha256:")?;
    let is_name = !name.is_empty() && !name.contains(|c: char| c == '$' || c.is_whitespace());
    let is_hex = digest.chars().all(|c| matches!(c, '0'..='9' | 'a'..='f'));
    (is_name && is_hex && digest.len() == 64).then_some(digest)
}

/// The path changes with Synod's image, so that Docker Compose replaces the application's container too.
pub fn binary(synod_image: &str) -> String {
    let id = digest(synod_image).map_or("", |it| &it[..16]);
    format!("{FOLDER}/synod-{id}")
}

pub fn installer(synod_image: &str) -> Yaml {
    let entrypoint = ["/synod", "guard", "install", &binary(synod_image)];
    Yaml::map([
        ("image", synod_image.into()),
        ("entrypoint", Yaml::list(entrypoint)),
        ("volumes", Yaml::list([format!("{INSTALLER}:{FOLDER}")])),
        ("user", "0:0".into()),
        ("network_mode", "none".into()),
        ("read_only", true.into()),
        ("cap_drop", Yaml::list(["ALL"])),
        ("healthcheck", Yaml::map([("disable", true.into())])),
    ])
}
