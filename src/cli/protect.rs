//! The command line of `synod compose protect`.

use crate::args::{all, flag, switch};
use anyhow::Context;
use clap::{Arg, ArgGroup, ArgMatches, Command};
use synod_attest::variables::HASHES_OPTION;
use synod_audit::compose::Logs;
use synod_audit::compose::application::client::{Flags, Kind};
use synod_deploy::protect::{self, Options};

/// Options that are passed on to guard or the sidecar.
#[rustfmt::skip]
const PASSED_ON: [(&str, &str, &str); 8] = [
    ("owner", "ADDRESS", "Who may approve a start after a rollback or a recovery of the cluster"),
    ("counter", "NAME", "The volume's name. Another name starts with no data [default: application, or with --dir the service]"),
    ("bucket", "URL", "Keep most of the data in this S3 bucket"),
    ("bucket-ca", "FILE", "Root certificates (PEM) for the bucket, instead of the public ones"),
    ("policy", "FILE", "Another policy than the one in the deployment's guard.flags"),
    ("max-cold-starts", "NUMBER", "Cold starts that need no approval [default: as in the previous output, or else the cluster's count]"),
    ("accept-recovery", "TERM", "A recovery that needs no approval [default: as in the previous output, or else the cluster's last]"),
    ("min-key-epoch", "ROOT.APP", "Refuse older keys [default: as in the previous output, or else v0]"),
];

const EXAMPLES: &str = "\
It asks `docker image inspect` for what FILE does not say: digests, and the image's entrypoint, command and user.
See docs/applications/compose.md, and for --dir docs/applications/one-program.md.

Examples:
  synod compose protect compose.yaml --deployment deploy --owner 0x…
  synod compose protect compose.yaml --service redis --dir /data --deployment deploy --owner 0x…
  synod compose protect compose.yaml --dir /data --deployment deploy --owner 0x… -- --lease 30s
  synod compose protect compose.yaml --service signer --sidecar --deployment deploy";

/// Adds the command to `synod compose`.
pub(crate) fn add_to(compose: Command) -> Command {
    #[cfg(feature = "demo")]
    let compose = compose.subcommand(trial_command());
    compose
        .subcommand(command())
        .disable_help_subcommand(true)
        .subcommand_negates_reqs(true)
        .args_conflicts_with_subcommands(true)
}

#[cfg(feature = "demo")]
fn trial_command() -> Command {
    let protect = command();
    let is_shared =
        |it: &&Arg| ["file", "rest", "folder", "synod-image"].contains(&it.get_id().as_str());
    Command::new("try")
        .about("Run a Docker Compose file under guard on this machine. Run it again for a standby")
        .after_help(
            "It needs Docker Engine and a running `synod up --apps 1`. See docs/applications/compose.md.",
        )
        .args(protect.get_arguments().filter(is_shared))
        .mut_arg("rest", |it| it.help("Further options of synod guard"))
        .mut_arg("folder", |it| it.help("The data directory of synod up"))
        .mut_arg("synod-image", |it| {
            it.help("Take guard from this image [default: this binary]")
        })
}

fn command() -> Command {
    let file = Arg::new("file").required(true).value_name("FILE");
    let rest = Arg::new("rest")
        .value_name("OPTION")
        .num_args(..)
        .last(true);
    let folder = "The folder that synod deploy has written, or the data directory of synod up";
    Command::new("protect")
        .about("Write an app-compose.json in which an unchanged application runs under guard")
        .after_help(EXAMPLES)
        .args([
            file.help("The application's Docker Compose file"),
            rest.help("Further options of synod guard or synod sidecar"),
            flag("service", "NAME", "The service for --dir or --sidecar [default: the only one]").requires("single"),
            flag("dir", "PATH", "Protect only this folder of one service [default: all data of all services]"),
            switch("sidecar", "Add synod sidecar beside the service, instead of guard")
                .conflicts_with_all(["dir", "owner", "counter", "bucket", "bucket-ca"]),
            // With the id `deployment`, the shared option would add the nodes' policy.
            flag("folder", "DIR", folder).long("deployment").env("SYNOD_DEPLOYMENT").required(true),
            flag("synod-image", "IMAGE", "Synod's image, of this release or later [default: the deployment's]"),
            flag("name", "NAME", "Name of the app; it is part of the hash [default: the file's name, or with --dir the service]"),
            flag("kms-id", "HEX", "Accept keys only from this KMS [default: the one in the deployment's policy.toml]"),
            flag("variables-secret", "FILE", "The secret that keeps the host from setting variables. A missing file is created [default: as in the previous output, or else app-compose.files/variables.secret]"),
            switch("public-logs", "Let anybody read the containers' logs through dstack"),
            flag("out", "PATH", "Where to write. The Docker Compose file goes beside it [default: app-compose.json beside FILE]"),
        ])
        .group(ArgGroup::new("single").args(["dir", "sidecar"]))
        .next_help_heading("Guard")
        .args(PASSED_ON.map(|(name, value, help)| flag(name, value, help)))
        .mut_arg("counter", |arg| arg.visible_alias("volume"))
        .mut_arg("owner", |arg| arg.required_unless_present("sidecar"))
}

/// Takes the arguments of `synod compose`.
pub(crate) fn run(compose: &ArgMatches) -> anyhow::Result<()> {
    match compose.subcommand() {
        #[cfg(feature = "demo")]
        Some(("try", args)) => protect::trial::run(&options(args)?),
        other => protect::run(&options(other.map_or(compose, |it| it.1))?),
    }
}

/// `synod compose try` has only some of the options.
fn options(args: &ArgMatches) -> anyhow::Result<Options> {
    let text = |name: &str| args.try_get_one::<String>(name).ok().flatten().cloned();
    let is_set = |name: &str| matches!(args.try_get_one(name), Ok(Some(true)));
    let named = PASSED_ON
        .iter()
        .filter_map(|(name, ..)| Some(format!("--{name}={}", text(name)?)));
    let hashes = text("variables-secret").map(|file| {
        let hash = synod_deploy::hash_of_secret(&synod_command::files::typed_path(&file)?)?;
        anyhow::Ok(format!("--{HASHES_OPTION}={hash}"))
    });
    let named = named.chain(hashes.transpose().context("--variables-secret")?);
    Ok(Options {
        file: text("file").unwrap_or_default(),
        service: text("service"),
        dir: text("dir"),
        sidecar: is_set("sidecar"),
        deployment: text("folder").unwrap_or_default(),
        synod_image: text("synod-image"),
        name: text("name"),
        kms_id: text("kms-id"),
        logs: if is_set("public-logs") {
            Logs::Public
        } else {
            Logs::Private
        },
        out: text("out"),
        words: named.chain(all::<String>(args, "rest")).collect(),
        parse,
    })
}

#[cfg(feature = "tls")]
pub(crate) fn parse(kind: Kind, flags: &Flags) -> anyhow::Result<()> {
    let (command, program) = match kind {
        Kind::Guard if flags.contains_key("compose") => (crate::guard::command(), &[][..]),
        Kind::Guard => (crate::guard::command(), &["--", "program"][..]),
        Kind::Sidecar => (crate::sidecar::command(), &[][..]),
    };
    let flags = flags.iter().map(|(name, value)| match value {
        Some(value) => format!("--{name}={value}"),
        None => format!("--{name}"),
    });
    // The nodes are in a variable.
    let start = ["synod", "--node=https://node.example"].map(str::to_owned);
    let words = start
        .into_iter()
        .chain(flags)
        .chain(program.iter().map(|it| (*it).to_owned()));
    let why = match command.try_get_matches_from(words) {
        Ok(args) if kind == Kind::Guard => return check_snapshots(&args),
        Ok(_) => return Ok(()),
        Err(why) => why.to_string(),
    };
    let why = why
        .split("\n\n")
        .next()
        .unwrap_or_default()
        .trim_start_matches("error: ");
    anyhow::bail!("the service would not start: {why}")
}

/// What guard refuses after it has parsed its options. Its own `read` also needs the bucket's credentials.
#[cfg(feature = "tls")]
fn check_snapshots(args: &ArgMatches) -> anyhow::Result<()> {
    if let Some(interval) = args.get_one::<std::time::Duration>("snapshot-interval") {
        let kept = args.get_one::<usize>("keep-snapshots");
        anyhow::ensure!(
            interval.as_secs() > 0,
            "the service would not start: --snapshot-interval must be at least 1s"
        );
        anyhow::ensure!(
            kept.map_or(args.contains_id("bucket"), |it| *it > 0),
            "the service would not start: --snapshot-interval has no effect. Set --keep-snapshots too"
        );
    }
    let restore = synod_input::word(args.get_one::<String>("restore").map_or("", String::as_str));
    anyhow::ensure!(
        matches!(restore.as_str(), "" | "bucket") || synod_input::integer(&restore).is_ok(),
        "the service would not start: --restore takes the number of a volume snapshot, or `bucket`"
    );
    Ok(())
}

#[cfg(not(feature = "tls"))]
pub(crate) fn parse(_: Kind, _: &Flags) -> anyhow::Result<()> {
    anyhow::bail!("this build has no guard. Rebuild with the default feature `tls`")
}

#[cfg(all(test, feature = "tls"))]
mod tests {
    use super::*;
    use synod_audit::compose::application::client::Client;
    use synod_audit::compose::application::{Yaml, layout};

    #[test]
    fn every_command_line_of_the_examples_parses() {
        for (example, name) in [
            ("guestbook", "guestbook"),
            ("redis", "redis"),
            ("signer", "synod-sidecar"),
        ] {
            let path = format!(
                "{}/../../examples/{example}/app-compose.yaml",
                env!("CARGO_MANIFEST_DIR")
            );
            let file = Yaml::parse(&std::fs::read_to_string(path).unwrap()).unwrap();
            let service = file.get("services").get(name);
            let mut client = Client::read(Kind::of(service).unwrap(), service).unwrap();
            parse(client.kind, &client.flags).unwrap();
            let others = [
                file.get("services")
                    .get(layout::INSTALLER)
                    .get("entrypoint")
                    .scalars(),
                service
                    .get("healthcheck")
                    .get("test")
                    .scalars()
                    .into_iter()
                    .skip(1)
                    .collect(),
                client.program.iter().map(String::as_str).collect(),
            ];
            for words in others.iter().filter(|it| it.get(1) == Some(&"guard")) {
                crate::guard::command()
                    .try_get_matches_from(&words[1..])
                    .unwrap();
            }
            client
                .flags
                .insert("lease".to_owned(), Some("1ms".to_owned()));
            assert!(parse(client.kind, &client.flags).is_err());
        }
    }

    #[test]
    fn options_that_guard_refuses_at_its_start_are_refused() {
        let file = Yaml::parse(include_str!("../../examples/redis/app-compose.yaml")).unwrap();
        let client = Client::read(Kind::Guard, file.get("services").get("redis")).unwrap();
        for (options, is_valid) in [
            ("snapshot-interval=1h", false),
            ("snapshot-interval=1h keep-snapshots=2", true),
            ("snapshot-interval=1h bucket=https://s3.example/b", true),
            (
                "snapshot-interval=1h bucket=https://s3.example/b keep-snapshots=0",
                false,
            ),
            ("snapshot-interval=500ms keep-snapshots=2", false),
            ("restore=bucket", true),
            ("restore=latest", false),
        ] {
            let mut flags = client.flags.clone();
            for (name, value) in options.split(' ').filter_map(|it| it.split_once('=')) {
                flags.insert(name.to_owned(), Some(value.to_owned()));
            }
            assert_eq!(parse(Kind::Guard, &flags).is_ok(), is_valid, "{options}");
        }
    }
}
