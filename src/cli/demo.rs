//! The command lines of `synod up`, `devnet`, `bench`, `node --join` and the simulated hosts.

pub(crate) mod bench;
pub(crate) mod cloud;
pub(crate) mod devnet;
pub(crate) mod join;
pub(crate) mod up;

use crate::args::flag;
use clap::{Arg, ArgMatches};
use synod_demo::{HostVersion, port};

fn other_chain() -> Arg {
    let help = "Use the development chain on this port of 127.0.0.1 instead of the embedded one. It needs chain id \
                31337 and anvil's ten default accounts";
    flag("dev-chain", "PORT", help).value_parser(port)
}

fn dstack_version() -> Arg {
    let help =
        "dstack release to simulate [default: that of the data directory, or 0.6 for a new one]";
    flag("dstack-version", "0.5|0.6", help)
        .value_parser(|text: &str| synod_input::value(text).parse::<HostVersion>())
}

fn text<'a>(args: &'a ArgMatches, name: &str) -> Option<&'a str> {
    args.get_one::<String>(name).map(String::as_str)
}
