//! The options of `synod verify` that apply only to a receipt.

use crate::args::{flag, switch};
use clap::{Arg, ArgMatches, value_parser};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use synod_audit::verify::{Namespace, ReceiptOptions};
use synod_command::parse::address_or_warn;
use synod_wire::Address;

pub(super) fn options() -> [Arg; 9] {
    let app = |text: &str| match synod_input::word(text).as_str() {
        "shared" => Ok(Namespace(None)),
        _ => address_or_warn(text).map(|id| Namespace(Some(Address(id)))),
    };
    [
        flag(
            "app",
            "APP_ID|shared",
            "Require this application's namespace [default: shared]",
        )
        .value_parser(app),
        flag(
            "key",
            "KEY",
            "Require that this key was put, or that a read found it",
        )
        .value_parser(value_parser!(OsString))
        .allow_negative_numbers(true),
        flag(
            "value",
            "FILE",
            "Require this file's exact bytes as the value",
        ),
        switch("absent", "Require instead that --key did not exist")
            .requires("key")
            .conflicts_with("value"),
        switch(
            "prefix",
            "Require instead a read of all keys that start with --key",
        )
        .requires("key")
        .conflicts_with("value"),
        flag(
            "max-cold-starts",
            "N",
            "Require that the cluster had at most this many cold starts",
        )
        .value_parser(value_parser!(u64)),
        flag(
            "members",
            "FILE",
            "Require signatures of a majority of the voters in this output of synod contract members --json",
        ),
        switch(
            "any-members",
            "Accept a receipt without --members, although nodes on a private fork of the chain could have signed it",
        )
        .conflicts_with("members"),
        switch(
            "details",
            "List every check, also those of each signer's evidence",
        ),
    ]
}

pub(super) fn read(args: &ArgMatches) -> ReceiptOptions {
    ReceiptOptions {
        app: args.get_one("app").copied(),
        key: args.get_one("key").cloned().map(OsString::into_vec),
        value: args.get_one("value").cloned(),
        is_absent: args.get_flag("absent"),
        is_prefix: args.get_flag("prefix"),
        max_cold_starts: args.get_one("max-cold-starts").copied(),
        members: args.get_one("members").cloned(),
        any_members: args.get_flag("any-members"),
        details: args.get_flag("details"),
    }
}
