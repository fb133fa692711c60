//! Decides whether `synod node` runs a simulated node, and reads its options.

use super::text;
use crate::options::raw_options;
use clap::ArgMatches;
use synod_demo::join::{Options, deployment_variable, is_deployed};
use synod_node::{Faults, RawOptions};

/// The options of a simulated node: one that has `--join` or `--class`, or that nothing points at a deployment.
pub(crate) fn options<'a>(
    args: &'a ArgMatches,
    env: &dyn Fn(&str) -> Option<String>,
) -> Option<Options<'a>> {
    let (flags, join) = (raw_options(args), text(args, "join"));
    let is_plain = !is_deployed(&flags, env)
        && !args.contains_id("supervised-by")
        && !args.get_flag("print-config");
    (is_plain || join.is_some() || args.contains_id("class")).then(|| Options {
        flags,
        join,
        class: text(args, "class"),
        // The node always logs to a file here, and `--quiet` puts debug lines in that file.
        debug: args.get_flag("debug") || args.get_flag("quiet"),
    })
}

/// Names the variable that has turned a plain `synod node N` into a deployed node, whose configuration then has errors.
pub(crate) fn explain(
    faults: Faults,
    flags: &RawOptions,
    env: &dyn Fn(&str) -> Option<String>,
) -> anyhow::Error {
    let looks_simulated = !is_deployed(flags, &|_| None)
        && !flags.0.contains_key("data-dir")
        && ["SYNOD_DATA_DIR", "SYNOD_CONFIG"]
            .iter()
            .all(|name| env(name).is_none());
    match deployment_variable(env).filter(|_| looks_simulated) {
        Some(name) => anyhow::anyhow!(
            "{faults}\n       {name} is set, so this is a node of a deployed cluster. For a simulated node, unset it."
        ),
        None => faults.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(words: &[&str]) -> Result<ArgMatches, clap::Error> {
        crate::operate::node::command().try_get_matches_from(["node", "1"].iter().chain(words))
    }

    #[test]
    fn a_devnet_is_searched_only_when_no_deployment_is_configured() {
        let wanted = |words: &[&str], variable: &str| {
            let env = |name: &str| (name == variable).then(|| "x".to_owned());
            options(&parse(words).unwrap(), &env).is_some()
        };
        assert!(wanted(&[], ""));
        assert!(wanted(&["--http-port", "9000"], "DS_HEARTBEAT_INTERVAL"));
        assert!(wanted(&["--join", "127.0.0.1:8545"], "SYNOD_CONTRACT"));
        assert!(wanted(&["--class", "new"], "SYNOD_CONTRACT"));
        for flag in ["--contract=x", "--config=x", "--rpc=x", "--print-config"] {
            assert!(!wanted(&[flag], ""), "{flag}");
        }
        for variable in [
            "SYNOD_CONTRACT",
            "SYNOD_CONFIG",
            "SYNOD_RPC",
            "SYNOD_CHAIN_ID",
        ] {
            assert!(!wanted(&[], variable), "{variable}");
        }
    }

    #[test]
    fn debug_and_quiet_both_select_the_debug_log_level() {
        for word in ["--debug", "--quiet"] {
            assert!(
                options(&parse(&[word]).unwrap(), &|_| None).unwrap().debug,
                "{word}"
            );
        }
    }
}
