//! The command lines of `synod compose` and `synod compose-hash`.

use crate::args::flag;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use synod_audit::compose::{self, NAME, Options};

pub(crate) fn command() -> Command {
    Command::new("compose")
        .about("Write or audit the app-compose.json that dstack measures, and print its hash")
        .arg(
            Arg::new("file")
                .required(true)
                .value_name("FILE")
                .help("A Docker Compose file to convert, or an app-compose.json to audit"),
        )
        .arg(flag("name", "NAME", "Name of the app; it is part of the hash").default_value(NAME))
        .arg(flag(
            "kms-id",
            "HEX",
            "Accept keys only from this KMS (key_provider_id: its root CA's public key, DER). An audited file must have this value",
        ))
        .arg(flag(
            "out",
            "PATH",
            "Where to write [default: app-compose.json beside FILE]",
        ))
        .arg(
            flag("disclosed", "FILE", "A private file of an application, as its owner has disclosed it. It must have a measured hash. Repeat it for each")
                .action(clap::ArgAction::Append),
        )
        .after_help(
            "Examples:\n  synod compose app-compose.yaml --kms-id HEX    Validate the file and write app-compose.json\n  \
             synod compose app-compose.json                 Audit an existing file, of a node or of a protected application",
        )
}

pub(crate) fn hash_command() -> Command {
    let file = Arg::new("file").required(true).value_name("FILE");
    Command::new("compose-hash")
        .about("Print only the compose hash; unlike compose, do not audit or validate the options")
        .arg(file.help("An app-compose.json, hashed byte for byte, or a Docker Compose file"))
}

pub(crate) fn show_hash(args: &ArgMatches) -> anyhow::Result<()> {
    let hash = compose::hash_of(text(args, "file").unwrap_or_default())?;
    Ok(synod_command::output::write(&format!("{hash}\n"))?)
}

pub(crate) fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let has_name = args.value_source("name") == Some(ValueSource::CommandLine);
    compose::run(&Options {
        file: text(args, "file").unwrap_or_default(),
        name: text(args, "name").filter(|_| has_name),
        kms_id: text(args, "kms-id"),
        out: text(args, "out"),
        disclosed: &Vec::from_iter(
            args.get_many::<String>("disclosed")
                .into_iter()
                .flatten()
                .cloned(),
        ),
    })
}

fn text<'a>(args: &'a ArgMatches, name: &str) -> Option<&'a str> {
    args.get_one::<String>(name).map(String::as_str)
}
