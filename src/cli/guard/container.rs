//! The hidden commands that the files of `synod compose protect` run. Measured files name them, so they cannot change.

use super::required;
use crate::args::all;
use clap::{Arg, ArgMatches, Command, value_parser};
use std::ffi::OsString;
use std::path::PathBuf;
use synod_guard::{Failure, container};

pub(super) fn commands() -> [Command; 3] {
    let path = Arg::new("path")
        .required(true)
        .value_parser(value_parser!(PathBuf));
    let program = Arg::new("program").num_args(1..).last(true).required(true);
    let install = Command::new("install")
        .about("Copy this binary to a volume")
        .arg(path);
    let run_as = Command::new("as")
        .about("Run a program as USER or USER:GROUP")
        .arg(Arg::new("user").required(true))
        .arg(program.value_parser(value_parser!(OsString)));
    let application = Command::new("application")
        .about("Run a step of --compose")
        .arg(
            Arg::new("step")
                .required(true)
                .value_parser(["prepare", "run"]),
        );
    [install, run_as, application].map(|it| it.hide(true))
}

pub(super) fn application(args: &ArgMatches) -> Result<u8, Failure> {
    synod_guard::application::step(&required::<String>(args, "step")?)
}

pub(super) fn install(args: &ArgMatches) -> Result<u8, Failure> {
    container::install(&required::<PathBuf>(args, "path")?)?;
    Ok(0)
}

pub(super) fn run_as(args: &ArgMatches) -> Result<u8, Failure> {
    container::run_as(&required::<String>(args, "user")?, &all(args, "program"))
}
