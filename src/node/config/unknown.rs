//! Warnings about misspelt environment variables.

use super::table::{OptionSpec, option_specs};
use synod_api::client::escape;

/// A longer name is shortened in the warning.
const NAME_LEN_MAX: usize = 2_000;

/// Variables that other commands, the tests or CI read. So do all that start with `SYNOD_TEST_`.
const OTHER_VARIABLES: &str = "KEY APP_ID BINARY CI COMPAT COST_SECONDS DEATHS FIGURES FLOOD HOSTILE IDLE_S KILLS \
    KMS_ROOT LONG LONG_DISK LONG_S LOSS_S MODEL_DEPTH MODEL_STEPS OUTAGE_S SEEDS SEEDS_FROM SOCKET SWEEP TRIED \
    DEPLOYMENT GUARD_APPROVAL GUARD_NODES GUARD_RPC SIDECAR_NODES SIDECAR_RPC TLS_CA VECTORS USER PASSWORD";

/// A warning for a variable that looks like one of Synod's but that nothing reads.
pub fn unknown_variable(name: &str) -> Option<String> {
    let (prefix, rest) = name.split_once('_')?;
    let prefix = prefix.to_ascii_uppercase();
    let known: Vec<String> = option_specs().flat_map(OptionSpec::variables).collect();
    let is_read_elsewhere = name.strip_prefix("SYNOD_").is_some_and(|rest| {
        rest.starts_with("TEST_") || OTHER_VARIABLES.split(' ').any(|other| other == rest)
    });
    if !["SYNOD", "DS"].contains(&prefix.as_str())
        || is_read_elsewhere
        || known.iter().any(|it| it == name)
    {
        return None;
    }
    // The prefix may be the mistake, so only the rest of each name is compared.
    let split = || known.iter().filter_map(|it| it.split_once('_'));
    let meant = synod_input::suggest(rest, split().map(|(_, rest)| rest)).and_then(|meant| {
        let candidates = split().filter(|(_, rest)| *rest == meant);
        candidates.min_by_key(|(known, _)| *known != prefix)
    });
    let advice = match meant {
        Some((prefix, rest)) => format!("Did you mean {prefix}_{rest}?"),
        None => "See synod node --help for the variables.".to_owned(),
    };
    let name = escape(name, NAME_LEN_MAX);
    Some(format!("unknown variable {name} is ignored. {advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_variable_gets_a_suggestion() {
        for (typed, meant) in [
            ("SYNOD_RPC_URL", "SYNOD_RPC"),
            ("DS_HEARTBEAT_TIMOUT", "DS_HEARTBEAT_TIMEOUT"),
            ("DS_HTTP_PORT", "SYNOD_HTTP_PORT"),
            ("SYNOD_UNICAST_PORT_BASE", "DS_UNICAST_PORT_BASE"),
            ("synod_host", "SYNOD_HOST"),
        ] {
            let warning = unknown_variable(typed).expect(typed);
            assert!(warning.ends_with(&format!(" {meant}?")), "{warning}");
        }
        assert!(unknown_variable("SYNOD_ZZZZZZ").unwrap().contains("--help"));
        for known in [
            "SYNOD_HOST",
            "DS_HOST",
            "SYNOD_KEY",
            "SYNOD_KMS_ROOT",
            "SYNOD_TEST_CHAIN",
            "LC_ALL",
            "PATH",
        ] {
            assert_eq!(unknown_variable(known), None);
        }
    }
}
