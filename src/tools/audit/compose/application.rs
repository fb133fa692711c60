//! The Docker Compose file of an application that runs `synod guard` or `synod sidecar`.
//!
//! Unlike a node's file, it may have any service. The audit checks that Synod's part is intact, and that the host can
//! choose no code. It cannot tell whether a program keeps its data in the protected folder.

mod authentication;
pub mod client;
mod containers;
mod databases;
mod isolation;
mod keys;
pub mod layout;
pub mod outer;
mod review;
mod trust;
mod variables;
mod whole;

pub use databases::programs;
pub(super) use review::{ACCESS, UNAUDITED, UNSAFE};
pub use review::{Review, Severity};
pub use synod_compose::{Yaml, syntax};

use client::{Client, Kind};
use synod_compose::settings::Settings;
use synod_compose::yaml;

pub const DEVELOPMENT_CHAIN: u64 = 31_337;

/// A node's file has no entrypoint and no command, so it never counts.
pub fn is_application(text: &str) -> bool {
    let file = Yaml::parse(text).unwrap_or_default();
    let is_ours = |(name, service): &(String, Yaml)| {
        Kind::of(service).is_some()
            || name == layout::INSTALLER && !service.get("entrypoint").is_null()
    };
    file.get("services").entries().iter().any(is_ours)
}

pub fn review(text: &str) -> Review {
    let mut review = Review::default();
    // One parser could take a key for a part of a comment.
    if let Some(index) = text
        .split('\n')
        .position(|line| line.contains(yaml::needs_escape))
    {
        let why = "it contains a control character, such as a tab or a carriage return. Use spaces and \\n line endings";
        review.error(&format!("line {}", index + 1), why);
    }
    let file = match Yaml::parse(text) {
        Ok(file) => file,
        Err(why) => {
            review.error("file", format!("{why:#}"));
            return review;
        }
    };
    let services = file.get("services").entries().iter();
    let clients = Vec::from_iter(
        services.filter_map(|(name, it)| Some((name, Client::read(Kind::of(it)?, it)))),
    );
    if clients.is_empty() {
        review.error(
            "services",
            "none runs guard or the sidecar, so nothing is protected",
        );
    }
    let chain = |it: &anyhow::Result<Client>| it.as_ref().ok()?.number("chain-id");
    review.is_development = clients
        .iter()
        .all(|it| chain(&it.1) == Some(DEVELOPMENT_CHAIN));
    let settings = Settings::read(&programs(&file)).unwrap_or_else(|why| {
        review.error("file", format!("{why:#}"));
        Settings::default()
    });
    review.accept(&settings);
    databases::check_passwords(&file, &settings, &mut review);
    let mut whole = None;
    for (name, client) in clients {
        match client {
            Ok(client) if client.has("compose") => {
                trust::check(name, &client, &mut review);
                whole = Some(client);
            }
            Ok(client) => {
                trust::check(name, &client, &mut review);
                containers::check_client(&file, name, &client, &mut review);
            }
            Err(why) => review.error(name, format!("{why:#}")),
        }
    }
    let reaches_the_guest = match whole {
        Some(client) => whole::check(&file, &client, &mut review),
        None => {
            containers::check_all(&file, &mut review);
            containers::check_neighbours(&file, &settings, &mut review);
            databases::check(&file, &settings, &mut review);
            authentication::reaches_the_guest(&file)
        }
    };
    let unchecked = authentication::check(&file, &mut review);
    variables::check(&file, &unchecked, &mut review);
    review.authentication = super::variables::Variables::with_unchecked(unchecked);
    if reaches_the_guest {
        review.authentication.doubt();
    }
    review
}
