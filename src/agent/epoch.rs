//! Keys that outlive a rotation of the KMS.
//!
//! The KMS's owner advances the root epoch, and the application's owner advances the app epoch. Guest API v1 serves the
//! keys of earlier epochs. API v0 derives other keys, and serves only the current ones.

use crate::transport::Transport;
use crate::{AgentError, SecretKey, answer};
use serde::Deserialize;
use serde_json::json;
use std::fmt;
use std::str::FromStr;

const METHOD: &str = "v1/GetKey";

/// The generation of an application's keys. As text it is `v0` or `ROOT.APP`, such as `1.0`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyEpoch {
    /// The current keys of guest API v0. A rotation replaces them for good.
    V0,
    /// Keys of guest API v1.
    V1 {
        /// The KMS's root epoch.
        root: u32,
        /// The application's epoch.
        app: u32,
    },
}

impl KeyEpoch {
    /// The length of [`Self::to_bytes`].
    pub const LEN: usize = 9;

    /// Whether neither epoch is below that of `min`. `V0` is below all others.
    pub fn is_at_least(self, min: Self) -> bool {
        let ((api, root, app), (min_api, min_root, min_app)) = (self.parts(), min.parts());
        api >= min_api && root >= min_root && app >= min_app
    }

    /// The API's version, the root epoch and the app epoch, big-endian.
    pub fn to_bytes(self) -> [u8; Self::LEN] {
        let (api, root, app) = self.parts();
        let mut bytes = [api; Self::LEN];
        bytes[1..5].copy_from_slice(&root.to_be_bytes());
        bytes[5..].copy_from_slice(&app.to_be_bytes());
        bytes
    }

    /// The inverse of [`Self::to_bytes`].
    pub fn from_bytes(bytes: [u8; Self::LEN]) -> Option<Self> {
        let root = u32::from_be_bytes(*bytes[1..].first_chunk()?);
        let app = u32::from_be_bytes(*bytes.last_chunk()?);
        match (bytes[0], root, app) {
            (0, 0, 0) => Some(Self::V0),
            (1, ..) => Some(Self::V1 { root, app }),
            _ => None,
        }
    }

    fn parts(self) -> (u8, u32, u32) {
        match self {
            Self::V0 => (0, 0, 0),
            Self::V1 { root, app } => (1, root, app),
        }
    }
}

impl fmt::Display for KeyEpoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::V0 => f.write_str("v0"),
            Self::V1 { root, app } => write!(f, "{root}.{app}"),
        }
    }
}

/// The text is not a [`KeyEpoch`].
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("not a key epoch. Write the root epoch and the app epoch, as in 1.0, or v0")]
#[non_exhaustive]
pub struct InvalidKeyEpoch;

impl FromStr for KeyEpoch {
    type Err = InvalidKeyEpoch;

    fn from_str(text: &str) -> Result<Self, InvalidKeyEpoch> {
        let text = text.trim();
        match text
            .split_once('.')
            .map(|(root, app)| (root.parse(), app.parse()))
        {
            Some((Ok(root), Ok(app))) => Ok(Self::V1 { root, app }),
            _ if text.eq_ignore_ascii_case("v0") => Ok(Self::V0),
            _ => Err(InvalidKeyEpoch),
        }
    }
}

/// Early 0.6 agents report no epochs. Their v1 keys are not used, because nobody could ask for them after a rotation.
fn reported(body: &[u8]) -> Result<KeyEpoch, AgentError> {
    #[derive(Deserialize)]
    struct Epochs {
        root_epoch: Option<u32>,
        app_epoch: Option<u32>,
    }
    let found: Epochs = answer::parse("GetKey", body)?;
    let both = found.root_epoch.zip(found.app_epoch);
    Ok(both.map_or(KeyEpoch::V0, |(root, app)| KeyEpoch::V1 { root, app }))
}

pub(crate) async fn current(transport: &Transport) -> Result<KeyEpoch, AgentError> {
    let arguments = json!({"domain": "synod/epoch", "algorithm": "secp256k1"});
    match transport.call(METHOD, &arguments).await {
        Ok(answer) => reported(&answer.body),
        Err(AgentError::TooOld { .. } | AgentError::Answered { status: 404, .. }) => {
            Ok(KeyEpoch::V0)
        }
        Err(why) => Err(why),
    }
}

pub(crate) async fn key(
    transport: &Transport,
    domain: &str,
    root: u32,
    app: u32,
) -> Result<SecretKey, AgentError> {
    let arguments =
        json!({"domain": domain, "algorithm": "secp256k1", "root_epoch": root, "app_epoch": app});
    let answer = transport.call(METHOD, &arguments).await?;
    let (expected, found) = (KeyEpoch::V1 { root, app }, reported(&answer.body)?);
    if found != expected {
        return Err(AgentError::Malformed {
            method: METHOD,
            expected: format!("key epoch {expected}"),
            found: found.to_string(),
        });
    }
    Ok(answer::key(&answer.body)?.secret)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Agent;
    use dstack_simulator::{Epoch, HostVersion, InstanceConfig, World, WorldSpec, serve};

    fn epoch(text: &str) -> KeyEpoch {
        text.parse().unwrap()
    }

    #[test]
    fn both_epochs_must_reach_the_minimum() {
        for (text, min, is_enough) in [
            ("v0", "v0", true),
            ("v0", "0.0", false),
            ("0.0", "v0", true),
            ("1.2", "1.2", true),
            ("2.0", "1.1", false),
            ("0.2", "1.1", false),
        ] {
            assert_eq!(epoch(text).is_at_least(epoch(min)), is_enough, "{text}");
            let decoded = KeyEpoch::from_bytes(epoch(text).to_bytes());
            assert_eq!(decoded.unwrap().to_string(), text);
        }
        for text in ["", "1", "1.", "1.2.3", "-1.0", "v1"] {
            assert!(text.parse::<KeyEpoch>().is_err(), "{text}");
        }
        assert_eq!(reported(br#"{"key":""}"#).unwrap(), KeyEpoch::V0);
    }

    /// The guest's epoch, and its keys of v0, 0.0, 0.1 and 1.1.
    async fn keys(world: World) -> (String, Vec<Option<[u8; 32]>>) {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("agent.sock");
        let instance = InstanceConfig::new(socket.clone(), [2; 32]);
        let _running = serve(world.into(), vec![instance]).await.unwrap();
        let (agent, mut keys) = (Agent::new(&socket).unwrap(), Vec::new());
        for text in ["v0", "0.0", "0.1", "1.1"] {
            let key = agent.key_of_epoch("test", epoch(text)).await;
            keys.push(key.ok().map(|key| *key.expose()));
        }
        (agent.key_epoch().await.unwrap().to_string(), keys)
    }

    #[tokio::test]
    async fn only_keys_of_api_v1_outlive_a_rotation() {
        let world = |root, app| {
            World::build_in(
                HostVersion::V0_6,
                WorldSpec::new([1; 32]),
                Epoch::new(root, app),
            )
            .unwrap()
        };
        let (first, before) = keys(world(0, 0)).await;
        let (second, after) = keys(world(1, 1)).await;
        let (old, v0) = keys(world(0, 0).without_api_v1()).await;
        assert_eq!([first, second, old], ["0.0", "1.1", "v0"]);
        assert_eq!(v0, [before[0], None, None, None]);
        assert_eq!(before[1..], [after[1], None, None]);
        let distinct: std::collections::BTreeSet<_> = after.iter().chain(&v0).flatten().collect();
        assert_eq!(distinct.len(), 5);
    }
}
