//! The application's keys from its guest agent, by epoch.

use crate::config::{Config, Credentials};
use crate::error::Error;
use synod_agent::{Agent, KeyEpoch, SecretKey};
use tokio::sync::Mutex;

const MAC_DOMAIN: &str = "synod/counter-mac/v1";

pub(crate) struct Keys {
    agent: Agent,
    /// A guest keeps its epoch until it boots again.
    pub current: KeyEpoch,
    min: KeyEpoch,
    current_mac: SecretKey,
    /// The other epoch that was needed last. The agent has to ask the KMS for it.
    other_mac: Mutex<Option<(KeyEpoch, SecretKey)>>,
}

impl Keys {
    /// `None` if the caller is no application.
    pub(crate) async fn new(
        config: &Config,
        credentials: &Credentials,
    ) -> Result<Option<Self>, Error> {
        let has_mac = config.authenticate_writes && matches!(credentials, Credentials::Agent(_));
        if config.min_key_epoch.is_some() && !has_mac {
            let why = "min_key_epoch needs Credentials::Agent and authenticate_writes";
            return Err(Error::Invalid(why.to_owned()));
        }
        let Credentials::Agent(socket) = credentials else {
            return Ok(None);
        };
        let agent = Agent::new(socket)?;
        let current = agent.key_epoch().await?;
        let min = config.min_key_epoch.unwrap_or(KeyEpoch::V0);
        if !current.is_at_least(min) {
            return Err(Error::Invalid(format!(
                "this guest's key epoch is {current}, and the minimum is {min}. Reboot it after the rotation, on \
                 dstack 0.6.5 or later"
            )));
        }
        Ok(Some(Self {
            current_mac: agent.key_of_epoch(MAC_DOMAIN, current).await?,
            other_mac: Mutex::default(),
            agent,
            current,
            min,
        }))
    }

    pub(crate) async fn derive(&self, domain: &str, epoch: KeyEpoch) -> Result<SecretKey, Error> {
        if !epoch.is_at_least(self.min) {
            let why = format!("key epoch {epoch} is below the minimum of {}", self.min);
            return Err(Error::Invalid(why));
        }
        Ok(self.agent.key_of_epoch(domain, epoch).await?)
    }

    pub(crate) async fn mac(&self, epoch: KeyEpoch) -> Result<SecretKey, Error> {
        if epoch == self.current {
            return Ok(self.current_mac.clone());
        }
        let mut other = self.other_mac.lock().await;
        if let Some((_, key)) = other.as_ref().filter(|(known, _)| *known == epoch) {
            return Ok(key.clone());
        }
        let key = self.derive(MAC_DOMAIN, epoch).await?;
        *other = Some((epoch, key.clone()));
        Ok(key)
    }
}
