//! Makes Redis write each change to its append-only log before it answers, and keeps the data that it had before.

use super::image::{self, Inspect};
use anyhow::{Context, Result};
use synod_compose::presets::{self, KEEP_DUMP, REDIS};
use synod_compose::{Server, Variables, Yaml, syntax};

/// Edits the service `name`, whose data is in `folder`. `earlier` has the services of the earlier output. A command
/// that turns syncing off stays as it is, for the audit to refuse.
pub(super) fn turn_on_log(
    file: &mut Yaml,
    name: &str,
    folder: &str,
    earlier: &Yaml,
    inspect: Inspect<'_>,
) -> Result<()> {
    let had_log = has_log(file, name);
    let defaults = image::redis_program(file.get("services").get(name), inspect);
    add_options(file, name, defaults.as_ref().ok().map(|it| &it.1[..]))?;
    // The script stays in later outputs, because a restore can bring the dump back.
    let before = earlier.get("services").get(name);
    let words = ["entrypoint", "command"]
        .map(|it| before.get(it).scalars())
        .concat();
    let had_dump = !before.is_null() && !has_log(earlier, name)
        || words.into_iter().any(presets::is_dump_script);
    if !has_log(file, name) || had_log && !had_dump {
        return Ok(());
    }
    let server = Server::new(file, name, &REDIS);
    let option = |name, default: &str| {
        server
            .option(name, Variables::Read)
            .unwrap_or_else(|| default.to_owned())
    };
    let log = option("appendfilename", "appendonly.aof");
    let manifest = format!(
        "{}/{log}.manifest",
        option("appenddirname", "appendonlydir")
    );
    let paths = [option("dbfilename", "dump.rdb"), log, manifest];
    let paths = paths.map(|it| format!("{}/{it}", syntax::escape(folder)));
    let service = file.entry("services").entry(name);
    let entrypoint = match service.get("entrypoint") {
        Yaml::Null => defaults?.0,
        own => syntax::words(own).context("entrypoint")?,
    };
    let shell = ["sh", "-ec", KEEP_DUMP, "sh"].map(syntax::escape);
    // Docker reads `[""]` as no entrypoint.
    let entrypoint = entrypoint.into_iter().filter(|it| !it.is_empty());
    service.set(
        "entrypoint",
        Yaml::list(shell.into_iter().chain(paths).chain(entrypoint)),
    );
    Ok(())
}

fn has_log(file: &Yaml, name: &str) -> bool {
    let value = Server::new(file, name, &REDIS).option("appendonly", Variables::Ignored);
    value.is_some_and(|it| it.eq_ignore_ascii_case("yes"))
}

/// Adds the options for syncing that the service does not set. `default` is the image's command, if that is known.
fn add_options(file: &mut Yaml, name: &str, default: Option<&[String]>) -> Result<()> {
    let service = file.entry("services").entry(name);
    if service.get("entrypoint").is_null() && service.get("command").scalars().concat().is_empty() {
        let default =
            default.context("Docker does not have its image. Pull it, or write its `command`")?;
        service.set("command", Yaml::list(default.to_vec()));
    }
    let server = Server::new(file, name, &REDIS);
    let rules = REDIS.syncing.iter();
    let missing = Vec::from_iter(rules.filter(|it| {
        !server.follows(it, Variables::Ignored)
            && server.option(it.option, Variables::Ignored).is_none()
    }));
    let options = missing
        .iter()
        .flat_map(|it| [format!("--{}", it.option), it.safe[0].to_owned()]);
    let (options, takes_options) = (Vec::from_iter(options), server.takes_options());
    let service = file.entry("services").entry(name);
    let mut words = match syntax::words(service.get("command")) {
        Ok(words) if !options.is_empty() => words,
        Err(why) if !options.is_empty() && takes_options => return Err(why.context("command")),
        _ => return Ok(()),
    };
    match &mut words[..] {
        _ if takes_options => words.extend(options),
        [_, option, script] if option == "-c" && is_only_server(script) => {
            *script += &format!(" {}", options.join(" "))
        }
        _ => return Ok(()),
    }
    service.set("command", Yaml::list(words));
    Ok(())
}

/// Whether a shell's script only starts the server with options, so that further ones can follow.
fn is_only_server(script: &str) -> bool {
    let mut words = script.split_whitespace().skip_while(|it| *it == "exec");
    words.next().is_some_and(|it| REDIS.servers.contains(&it))
        && words.next().is_none_or(|it| it.starts_with("--"))
        && !script.contains([';', '&', '|', '<', '>', '#', '\n'])
}
