//! Checks that a database with a published port has a login, and that its password is not in the measured file.
//!
//! Everybody can reach a published port through dstack's gateway, and guard's TLS checks no client.

use crate::presets::{MONGODB, REDIS};
use crate::servers::{Server, Variables, is_option};
use crate::settings::{KEY, Settings};
use crate::syntax::{self, Mount, Source};
use crate::{Risk, Yaml, files, ports};

/// The options of the known servers whose value is a password.
const PASSWORD_OPTIONS: [&str; 11] = [
    "masterauth",
    "password",
    "primaryauth",
    "report-password",
    "requirepass",
    "sentinel-pass",
    "tls-client-key-file-pass",
    "tls-key-file-pass",
    "tlsCertificateKeyFilePassword",
    "tlsClusterPassword",
    "wsrep-sst-auth",
];
/// Its value may be a URL with a password.
const CONNINFO: &str = "primary-conninfo";
/// These let everybody in, although the server has a password.
const OPEN_SWITCHES: [&str; 2] = ["noauth", "skip-grant-tables"];
/// Only Bitnami's images read these. The stock images of Redis and Valkey ignore them.
const BITNAMI_PASSWORDS: [&str; 2] = ["REDIS_PASSWORD", "VALKEY_PASSWORD"];

/// Only an image whose name or command has the second text reads the variables that begin with the first.
const OWN_PREFIXES: [(&str, &str); 4] = [
    ("MARIADB_", "mariadb"),
    ("MONGODB_INITDB_", "mongodb"),
    ("MONGODB_ROOT_", "bitnami"),
    ("POSTGRESQL_", "bitnami"),
];

/// What a check can see.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum View {
    /// The measured file. A private value or file counts as a login.
    Measured,
    /// The file with all private values and configuration files, which only the owner has.
    Revealed,
}

/// Returns a fault for each database that publishes a port without a login. `others` are ports of guard itself.
pub fn check(file: &Yaml, settings: &Settings, others: &[u16], view: View) -> Vec<String> {
    let fault = |server: Server<'_>| {
        let port = published(&server).find(|it| !others.contains(it))?;
        let advice = missing_login(&server)
            .filter(|_| view == View::Revealed || !has_private_file(&server))?;
        Some(format!(
            "{}: it has no login, so everybody could use port {port}. {advice}, or remove the port. {}",
            server.name,
            Risk::OpenDatabase.advice()
        ))
    };
    let servers = Server::every(file, settings).into_iter();
    servers
        .filter(|_| !settings.risks.contains(&Risk::OpenDatabase))
        .filter_map(fault)
        .collect()
}

/// The server's own ports, and the one that leads to it from a service whose network it shares.
fn published(server: &Server<'_>) -> impl Iterator<Item = u16> {
    let pairs = |service: &Yaml| {
        let items = service.get("ports").items().iter();
        Vec::from_iter(items.flat_map(|it| ports::pairs(it).unwrap_or_default()))
    };
    let mode = server.service().get("network_mode").text();
    let owner = mode.and_then(|it| it.strip_prefix("service:"));
    let mut shared = pairs(server.file.get("services").get(owner.unwrap_or_default()));
    let chosen = server.option("port", Variables::Read);
    // A port from a variable could be any of them.
    if let Ok(own) = chosen.map_or(Ok(server.preset.port), |it| it.parse()) {
        shared.retain(|it| it.1 == own);
    }
    let all = pairs(server.service()).into_iter().chain(shared);
    all.map(|it| it.0)
}

/// Whether the login of a Redis may be in a configuration file that the audit cannot read.
fn has_private_file(server: &Server<'_>) -> bool {
    let items = server.file.get(KEY).get("files");
    let is_filled = |it: &Mount| matches!(&it.source, Source::Volume(name) if !items.get(&format!("{}{name}", files::VOLUME)).is_null());
    let service = server.service();
    *server.preset == REDIS
        && server.has_config_file()
        && (!files::mounted(server.file, service).is_empty()
            || Mount::all(service).iter().any(is_filled))
}

/// Returns what to do if the server lets clients in without a password.
fn missing_login(server: &Server<'_>) -> Option<String> {
    let has = |name: &str| server.option(name, Variables::Read).is_some();
    if let Some(switch) = OPEN_SWITCHES.into_iter().find(|it| has(it)) {
        return Some(format!("Remove --{switch}"));
    }
    let method = server.option("auth-method", Variables::Read);
    if method.is_some_and(|it| it == "trust")
        || server
            .configs()
            .flat_map(|it| it.1.lines())
            .any(trusts_network)
    {
        return Some(
            "Replace `trust` with a password, also in the pg_hba.conf of existing data".to_owned(),
        );
    }
    let has_password =
        |name: &&str| is_set(server, name) || is_set(server, &format!("{name}_FILE"));
    if *server.preset == REDIS {
        let lines = server.configs().flat_map(|it| it.1.lines());
        let mut rules = lines.filter(|it| it.trim_start().starts_with("user "));
        let words = [server.words(), server.words_of_variables()].concat();
        if words.iter().any(|it| it == "nopass") || rules.any(|it| it.contains(" nopass")) {
            return Some("Replace `nopass` with a password".to_owned());
        }
        let has_login = redis_has_password(server)
            || server.mentions("bitnami") && BITNAMI_PASSWORDS.iter().any(has_password);
        return (!has_login)
            .then(|| "Add `--requirepass ${REDIS_PASSWORD:?}` to its command".to_owned());
    }
    if *server.preset == MONGODB {
        if has("auth") {
            return None;
        }
        // Only the image's script turns the variables into a login.
        let entrypoint = server.service().get("entrypoint").scalars().join(" ");
        let program = entrypoint.split_whitespace().next();
        if program.is_some_and(|it| server.is_server(it) && !it.ends_with(".sh")) {
            return Some("Add --auth to its command".to_owned());
        }
    }
    let is_read = |name: &&&str| {
        let mut prefixes = OWN_PREFIXES.iter();
        prefixes.all(|(prefix, mark)| !name.starts_with(prefix) || server.mentions(mark))
    };
    let has_login = (server.preset.passwords.iter().filter(is_read)).any(has_password);
    (!has_login).then(|| format!("Give it a {}", server.preset.passwords[0]))
}

/// Whether the service has this variable, and it is not known to be empty.
fn is_set(server: &Server<'_>, name: &str) -> bool {
    match server.variable(name) {
        Some(text) => !text.is_empty(),
        None => server.is_private(name),
    }
}

fn redis_has_password(server: &Server<'_>) -> bool {
    // The stock image of Redis reads no options from variables.
    let variables = match ["valkey", "bitnami", "redis-stack"]
        .iter()
        .any(|it| server.mentions(it))
    {
        true => Variables::Read,
        false => Variables::Ignored,
    };
    let password = server.option("requirepass", variables).unwrap_or_default();
    // A shell's script can take the password from the service's environment.
    let unescaped = password.replace("$$", "$");
    match syntax::variables(&unescaped)[..] {
        [name]
            if password.starts_with("$$") && !name.is_empty() && server.arguments().is_none() =>
        {
            is_set(server, name)
        }
        _ => !password.is_empty() && !password.starts_with("--"),
    }
}

/// Whether a line of PostgreSQL's `pg_hba.conf` lets other containers in without a password.
fn trusts_network(line: &str) -> bool {
    let words = Vec::from_iter(
        line.split('#')
            .next()
            .unwrap_or_default()
            .split_whitespace(),
    );
    let is_loopback = |it: &str| it.starts_with("127.") || ["::1/128", "localhost"].contains(&it);
    matches!(words[..], [kind, _, _, address, .., "trust"] if kind.starts_with("host") && !is_loopback(address))
}

/// Names an option whose password is written in the file: in the server's command, its settings or a config.
pub fn public_password(server: &Server<'_>) -> Option<&'static str> {
    // A variable is private, but its default is not. A shell can also read a variable or run a command.
    let has_shell = server.arguments().is_none();
    let is_public = |text: &str| match text {
        _ if text.starts_with("$$") || text.starts_with('`') => !has_shell,
        _ if syntax::variables(text).is_empty() => !text.is_empty() && !text.starts_with("--"),
        _ => !syntax::is_reference(text),
    };
    let options = server.options(Variables::Read);
    let has_literal = |name: &&str| {
        options
            .iter()
            .any(|it| is_option(&it.0, name) && is_public(&it.1))
    };
    let in_url = options.iter().any(|(name, url)| {
        let login = url.split_once("://").and_then(|it| it.1.rsplit_once('@'));
        let password = login.and_then(|it| it.0.split_once(':'));
        is_option(name, CONNINFO) && password.is_some_and(|it| is_public(it.1))
    });
    // A rule of a Redis user adds a password with `>`.
    let words = [server.words(), server.words_of_variables()].concat();
    let rules = words
        .iter()
        .map(String::as_str)
        .skip_while(|it| *it != "--user");
    let lines = server
        .configs()
        .flat_map(|it| it.1.lines())
        .filter(|it| it.trim_start().starts_with("user "));
    let mut rules = rules.chain(lines.flat_map(str::split_whitespace));
    let in_rule =
        *server.preset == REDIS && rules.any(|it| it.strip_prefix('>').is_some_and(is_public));
    PASSWORD_OPTIONS
        .into_iter()
        .find(has_literal)
        .or(in_rule.then_some("user"))
        .or(in_url.then_some(CONNINFO))
}
