//! `synod app cp` and `synod app import`.

use super::access::{Access, from_copy};
use super::copies::named;
use crate::owner::options::{self, text};
use anyhow::{Result, bail, ensure};
use clap::{Arg, ArgMatches, Command};
use std::path::Path;
use synod_command::files::typed_path;
use synod_deploy::transfer;
use synod_session::files::{Place, name_of, open_local};
use synod_session::{Location, Request};

const EXAMPLES: &str = "\
A copy to a folder goes into it. FOLDER/. copies only the folder's content.

Examples:
  synod app cp shop ./photos web:/app/uploads --keystore owner.json
  synod app cp shop db:/tmp/shop.dump . --keystore owner.json";

pub(super) fn command() -> Command {
    let path = |id, name, help| Arg::new(id).value_name(name).required(true).help(help);
    named(
        "cp",
        "Copy files into or out of a service (owner-access: full)",
    )
    .args(options::key_options())
    .args([
        path("from", "FROM", "A file or folder here, or SERVICE:PATH"),
        path("to", "TO", "SERVICE:PATH, or a path here"),
    ])
    .after_help(EXAMPLES)
}

pub(super) fn import_command() -> Command {
    let value = |id, name, help| Arg::new(id).value_name(name).required(true).help(help);
    named(
        "import",
        "Send the first files of a volume that waits for them (owner-access: full)",
    )
    .args(options::key_options())
    .args([
        value(
            "volume",
            "VOLUME",
            "The volume that `synod app status` names",
        ),
        value("folder", "FOLDER", "The folder whose content it gets"),
    ])
}

pub(super) async fn import(args: &ArgMatches) -> Result<()> {
    let folder = typed_path(text(args, "folder"))?;
    ensure!(folder.is_dir(), "{} is not a folder", folder.display());
    let (source, request) = (
        Place::source(&open_local, &folder.join("."))?,
        Request::Import(text(args, "volume").to_owned()),
    );
    let session = Access::new(args)?.open_at_holder(&request).await?;
    transfer::upload(session, source)
        .await
        .map_err(|why| from_copy(&why))
}

/// As for Docker, `./a:b` is a local file.
fn location(typed: &str) -> Result<Option<Location>> {
    ensure!(
        typed != "-",
        "this command copies no streams. Use `synod app exec` with `cat` or `tar`"
    );
    let parts = typed.split_once(':');
    let Some((service, path)) = parts.filter(|(it, _)| !it.contains('/') && !it.starts_with('.'))
    else {
        return Ok(None);
    };
    ensure!(
        path.starts_with('/'),
        "a service's path must be absolute. Write {service}:/PATH"
    );
    let (service, path) = (service.to_owned(), path.to_owned());
    Ok(Some(Location { service, path }))
}

pub(super) async fn run(args: &ArgMatches) -> Result<()> {
    let (from, to) = (text(args, "from"), text(args, "to"));
    let copied = match (location(from)?, location(to)?) {
        (None, Some(to)) => {
            let from = typed_path(from)?;
            let source = Place::source(&open_local, &from)?;
            let request = Request::Upload(to, name_of(&from));
            transfer::upload(Access::new(args)?.open_at_holder(&request).await?, source).await
        }
        (Some(from), None) => {
            let name = name_of(Path::new(&from.path));
            let target = Place::target(&open_local, &typed_path(to)?, &name)?;
            let request = Request::Download(from);
            transfer::download(Access::new(args)?.open_at_holder(&request).await?, target).await
        }
        _ => bail!("exactly one path must be a service's. Write it as SERVICE:PATH"),
    };
    copied.map_err(|why| from_copy(&why))
}
