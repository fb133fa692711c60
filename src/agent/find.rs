//! Finds the guest agent's socket: from the command line, then the environment, then the standard paths.

use crate::{Agent, AgentError};
use std::path::{Path, PathBuf};

/// The flag that sets the path.
const EXPLICIT: &str = "--dstack-socket";
/// The order in which dstack's own SDKs look.
const STANDARD: [&str; 4] = [
    "/var/run/dstack.sock",
    "/run/dstack.sock",
    "/var/run/dstack/dstack.sock",
    "/run/dstack/dstack.sock",
];

impl Agent {
    /// Finds the socket path: `explicit` (from `--dstack-socket`), `DSTACK_SOCKET`, `DSTACK_SIMULATOR_ENDPOINT`, then
    /// the standard paths. [`socket_path`] parses the first three, and an empty variable counts as unset. A configured
    /// path need not exist yet, because [`Agent::wait`] waits for it.
    pub fn find(
        explicit: Option<PathBuf>,
        env: &dyn Fn(&str) -> Option<String>,
    ) -> Result<PathBuf, AgentError> {
        find(explicit, env, &|path| path.exists())
    }
}

fn find(
    explicit: Option<PathBuf>,
    env: &dyn Fn(&str) -> Option<String>,
    exists: &dyn Fn(&Path) -> bool,
) -> Result<PathBuf, AgentError> {
    if let Some(path) = explicit {
        return socket_path(EXPLICIT, &path);
    }
    for variable in ["DSTACK_SOCKET", "DSTACK_SIMULATOR_ENDPOINT"] {
        if let Some(value) = env(variable).filter(|value| !value.is_empty()) {
            return socket_path(variable, Path::new(&value));
        }
    }
    STANDARD
        .iter()
        .map(PathBuf::from)
        .find(|path| exists(path))
        .ok_or_else(|| AgentError::NoSocket {
            looked: STANDARD.join(", "),
        })
}

/// Parses `unix:/path`, `unix:///path` or a bare path, and refuses other schemes. `origin` names the option or variable
/// for errors. A path that is not UTF-8 is returned unchanged, and [`Agent::new`] refuses it.
pub fn socket_path(origin: &'static str, value: &Path) -> Result<PathBuf, AgentError> {
    let Some(text) = value.to_str() else {
        return Ok(value.to_owned());
    };
    let path = text
        .strip_prefix("unix://")
        .or_else(|| text.strip_prefix("unix:"))
        .unwrap_or(text);
    let refused = |why| {
        let value = text.to_owned();
        Err(AgentError::NotAPath { origin, value, why })
    };
    if path.is_empty() {
        return refused("the path is empty");
    }
    if path.contains("://") {
        return refused("an agent over HTTP would expose its keys to the network");
    }
    Ok(PathBuf::from(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(
        explicit: Option<&str>,
        env: &[(&str, &str)],
        existing: &[&str],
    ) -> Result<PathBuf, AgentError> {
        find(
            explicit.map(PathBuf::from),
            &|name| {
                env.iter()
                    .find(|(n, _)| *n == name)
                    .map(|(_, value)| (*value).to_owned())
            },
            &|path| existing.iter().any(|e| Path::new(e) == path),
        )
    }

    #[test]
    fn flag_overrides_environment_which_overrides_standard_paths() {
        let both = [("DSTACK_SOCKET", "/b"), ("DSTACK_SIMULATOR_ENDPOINT", "/c")];
        let usual = ["/var/run/dstack/dstack.sock", "/run/dstack.sock"];
        assert_eq!(check(Some("/a"), &both, &usual).unwrap(), Path::new("/a"));
        assert_eq!(check(None, &both, &usual).unwrap(), Path::new("/b"));
        assert_eq!(check(None, &both[1..], &usual).unwrap(), Path::new("/c"));
        assert_eq!(
            check(None, &[("DSTACK_SOCKET", "")], &usual).unwrap(),
            Path::new("/run/dstack.sock")
        );
        assert_eq!(
            check(None, &[("DSTACK_SOCKET", "unix:///x/y")], &[]).unwrap(),
            Path::new("/x/y")
        );
    }

    #[test]
    fn invalid_socket_path_is_refused_with_its_origin_and_reason() {
        let endpoint = "DSTACK_SIMULATOR_ENDPOINT";
        for (value, why) in [
            ("http://localhost:8090", "over HTTP"),
            ("unix:http://localhost", "over HTTP"),
            ("unix://", "the path is empty"),
        ] {
            for (origin, result) in [
                (endpoint, check(None, &[(endpoint, value)], &[])),
                ("--dstack-socket", check(Some(value), &[], &[])),
            ] {
                let error = result.unwrap_err();
                let text = error.to_string();
                let reported = [origin, value, why].iter().all(|it| text.contains(it));
                assert!(reported, "{text}");
                assert_eq!(error.family(), crate::Family::Misconfigured);
            }
        }
        assert!(check(Some(""), &[], &[]).is_err());
    }

    #[test]
    fn flag_and_variable_accept_the_unix_scheme() {
        for value in ["unix:/x/y", "unix:///x/y", "/x/y"] {
            assert_eq!(check(Some(value), &[], &[]).unwrap(), Path::new("/x/y"));
            let env = [("DSTACK_SOCKET", value)];
            assert_eq!(check(None, &env, &[]).unwrap(), Path::new("/x/y"));
        }
        assert_eq!(check(Some("x:y"), &[], &[]).unwrap(), Path::new("x:y"));
    }

    #[test]
    fn without_any_socket_the_error_says_where_we_looked() {
        let text = check(None, &[], &[]).unwrap_err().to_string();
        assert!(
            STANDARD.iter().all(|path| text.contains(path)) && text.contains("--dstack-socket"),
            "{text}"
        );
    }
}
