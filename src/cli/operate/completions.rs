//! `synod completions SHELL`: prints a tab completion script. The measured image does not include it.

use clap::{Arg, ArgMatches, Command};
use clap_complete::{Shell, generate};
use synod_command::output;

pub(crate) fn command() -> Command {
    Command::new("completions")
        .about("Print a tab completion script for bash, fish or zsh")
        .arg(
            Arg::new("shell")
                .value_name("SHELL")
                .help("The shell to complete for")
.required(true)
.ignore_case(true)
                // Only the shells that have been tried; the library knows more.
                .value_parser(["bash", "fish", "zsh"]),
        )
        .after_help(
            "Examples:\n  source <(synod completions bash)\n  source <(synod completions zsh)    # after compinit\n  \
             synod completions fish | source",
        )
}

pub(crate) fn run(args: &ArgMatches, mut all: Command) -> anyhow::Result<()> {
    let asked = args.get_one::<String>("shell").map_or("", String::as_str);
    let shell: Shell = asked.to_lowercase().parse().map_err(anyhow::Error::msg)?;
    // `generate` would panic on a closed pipe, so it writes to a buffer.
    let mut script = Vec::new();
    generate(shell, &mut all, "synod", &mut script);
    output::write(&String::from_utf8(script)?)?;
    Ok(())
}
