//! What opens connections with one client certificate.

use super::CONNECT_TIMEOUT;
use super::channel::{Contract, Dialer};
use crate::config::{Config, Credentials};
use crate::error::Error;
use std::sync::Arc;
use synod_agent::Agent;

pub(super) struct Connector {
    pub http: reqwest::Client,
    pub dialer: Arc<Dialer>,
}

impl Connector {
    /// An application gets a new certificate from its guest agent.
    pub(super) async fn new(
        config: &Config,
        credentials: &Credentials,
        contract: Contract,
    ) -> Result<Self, Error> {
        let (certificate, bearer) = match credentials {
            Credentials::Agent(socket) => {
                let agent = Agent::new(socket)?;
                (Some(agent.client_certificate("synod-client").await?), None)
            }
            Credentials::Token(token) => (None, Some(format!("Bearer {token}").parse())),
            Credentials::Anonymous => (None, None),
        };
        let invalid = |_| Error::Invalid("the token has control characters".to_owned());
        let bearer = bearer.transpose().map_err(invalid)?;
        let mut tls =
            crate::tls::config(config.tls_ca.as_deref(), certificate.as_ref()).map_err(no_tls)?;
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(tls.clone())
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout(CONNECT_TIMEOUT);
        // Each connection proves its key again.
        tls.resumption = rustls::client::Resumption::disabled();
        Ok(Self {
            http: http.build().map_err(no_tls)?,
            dialer: Arc::new(Dialer {
                tls: Arc::new(tls).into(),
                config: config.clone(),
                contract,
                bearer,
            }),
        })
    }
}

fn no_tls(why: impl std::fmt::Display) -> Error {
    Error::Invalid(format!("cannot set up TLS: {why}"))
}
