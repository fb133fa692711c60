//! `synod completions SHELL`: prints a tab completion script. The measured image does not include it.

use crate::output;
use clap::{Arg, ArgMatches, Command};
use clap_complete::{Shell, generate};

/// Those that a test or a person has tried; the library knows more.
const SHELLS: [(&str, Shell); 3] = [
    ("bash", Shell::Bash),
    ("fish", Shell::Fish),
    ("zsh", Shell::Zsh),
];

pub(crate) fn command() -> Command {
    Command::new("completions")
        .about("Print a tab completion script for bash, fish or zsh")
        .arg(
            Arg::new("shell")
                .value_name("SHELL")
                .help("The shell to complete for")
.required(true)
.ignore_case(true)
                .value_parser(SHELLS.map(|(name, _)| name)),
        )
        .after_help(
            "Examples:\n  source <(synod completions bash)\n  source <(synod completions zsh)    # after compinit\n  \
             synod completions fish | source",
        )
}

pub(crate) fn run(args: &ArgMatches, mut all: Command) -> anyhow::Result<()> {
    let asked = args
        .get_one::<String>("shell")
        .map(|it| synod_input::word(it));
    let mut script = Vec::new();
    for (_, shell) in SHELLS
        .iter()
        .filter(|(name, _)| Some(*name) == asked.as_deref())
    {
        // it would panic over a pipe that is closed
        generate(*shell, &mut all, "synod", &mut script);
    }
    output::write(&String::from_utf8(script)?)?;
    Ok(())
}
