//! Version 4 of Intel's PCS API, which every PCCS and the simulator also serve. Collateral takes four requests.
//!
//! All four must succeed, and the result must be for the requested platform. A PCCS also serves the root's revocation
//! list. Intel's PCS does not, so for it the list comes from the URL in Intel's root certificate. A URL that a *server*
//! supplies is never fetched, because the server could then direct requests anywhere.

use crate::{
    CollateralError, Source, answer, ca,
    facts::{Unreadable, about},
    fmspc,
    place::Server,
    transport::{Answer, Transport, malformed},
};
use futures_util::{FutureExt, future::BoxFuture};
use synod_attest::{Endorsements, PlatformId, endorsements::ENDORSEMENTS_MAX};

/// Intel's own service.
const INTEL_PCS: &str = "api.trustedservices.intel.com";
/// Distribution point in Intel's root certificate (a test compares it with the certificate).
const INTEL_ROOT_CRL: (&str, &str) = (
    "certificates.trustedservices.intel.com",
    "/IntelSGXRootCA.der",
);
/// The path of the root's revocation list on a PCCS.
const ROOT_CRL: &str = "/sgx/certification/v4/rootcacrl";

pub(crate) struct Pcs {
    transport: Transport,
    /// The server and path of the root's revocation list, if it is hosted elsewhere.
    root_crl: Option<(Transport, &'static str)>,
    update: Update,
}

/// Which TCB evaluation is requested.
#[derive(Clone, Copy)]
enum Update {
    Standard,
    Early,
}

impl Pcs {
    pub(crate) fn new(transport: Transport) -> Self {
        let root_crl = (transport.host() == Some(INTEL_PCS)).then(|| {
            let (host, path) = INTEL_ROOT_CRL;
            (Transport::to(&Server::public(host)), path)
        });
        Self {
            transport,
            root_crl,
            update: Update::Standard,
        }
    }

    pub(crate) fn early(self) -> Self {
        Self {
            update: Update::Early,
            ..self
        }
    }

    async fn look(&self, platform: PlatformId) -> Result<Endorsements, CollateralError> {
        let (tcb_query, qe_query) = match self.update {
            Update::Standard => ("", ""),
            Update::Early => ("&update=early", "?update=early"),
        };
        let pck = Part::of(
            &self.transport,
            format!(
                "/sgx/certification/v4/pckcrl?ca={}&encoding=der",
                ca(platform)
            ),
        );
        let tcb = Part::of(
            &self.transport,
            // A PCCS requires upper case. The PCS accepts both.
            format!(
                "/tdx/certification/v4/tcb?fmspc={}{tcb_query}",
                fmspc(platform).to_ascii_uppercase()
            ),
        );
        let qe = Part::of(
            &self.transport,
            format!("/tdx/certification/v4/qe/identity{qe_query}"),
        );
        let root = match &self.root_crl {
            None => Part::of(&self.transport, ROOT_CRL.to_owned()),
            Some((transport, path)) => Part::of(transport, (*path).to_owned()),
        };
        let tcb_answer = tcb.get().await.map_err(|why| self.unknown(why, platform))?;
        let qe_answer = qe.get().await?;
        let pck_answer = pck.get().await.map_err(|why| self.unknown(why, platform))?;
        let root_answer = root.get().await?;
        let tcb_info = tcb.read(answer::tcb_info(&tcb_answer.body))?;
        let qe_identity = qe.read(answer::qe_identity(&qe_answer.body))?;
        let endorsements = Endorsements {
            pck_crl_issuer_chain: pck.chain(&pck_answer, &["SGX-PCK-CRL-Issuer-Chain"])?,
            root_ca_crl: root.read(answer::crl(&root_answer.body))?,
            pck_crl: pck.read(answer::crl(&pck_answer.body))?,
            tcb_info_issuer_chain: tcb.chain(
                &tcb_answer,
                &["TCB-Info-Issuer-Chain", "SGX-TCB-Info-Issuer-Chain"],
            )?,
            tcb_info: tcb_info.text,
            tcb_info_signature: tcb_info.signature,
            qe_identity_issuer_chain: qe
                .chain(&qe_answer, &["SGX-Enclave-Identity-Issuer-Chain"])?,
            qe_identity: qe_identity.text,
            qe_identity_signature: qe_identity.signature,
        };
        // The collateral must fit in an evidence document.
        if serde_json::to_string(&endorsements).is_ok_and(|json| json.len() > ENDORSEMENTS_MAX) {
            return Err(CollateralError::TooLarge {
                from: self.name(),
                limit: ENDORSEMENTS_MAX,
            });
        }
        about(platform, &endorsements, &self.name()).map(|_| endorsements)
    }

    /// Two of the requests name the platform, so their 404 means that the server does not know it.
    fn unknown(&self, why: CollateralError, platform: PlatformId) -> CollateralError {
        match why {
            CollateralError::Status {
                from, status: 404, ..
            } => CollateralError::Unknown {
                from: self.name(),
                platform,
                expected: format!("status 200 at {from}, found 404"),
            },
            why => why,
        }
    }
}

impl Source for Pcs {
    fn fetch(&self, platform: PlatformId) -> BoxFuture<'_, Result<Endorsements, CollateralError>> {
        self.look(platform).boxed()
    }

    fn name(&self) -> String {
        self.transport.name()
    }
}

/// One of the four requests.
struct Part<'a> {
    transport: &'a Transport,
    path: String,
}

impl<'a> Part<'a> {
    fn of(transport: &'a Transport, path: String) -> Self {
        Self { transport, path }
    }

    async fn get(&self) -> Result<Answer, CollateralError> {
        self.transport.get(&self.path).await
    }

    fn from(&self) -> String {
        format!("{}{}", self.transport.name(), self.path)
    }

    fn read<T>(&self, read: Result<T, Unreadable>) -> Result<T, CollateralError> {
        read.map_err(|why| malformed(&self.from(), &why.expected, &why.found))
    }

    /// The certificate chain from the first of these headers that is present.
    fn chain(&self, answer: &Answer, names: &[&str]) -> Result<String, CollateralError> {
        let Some(value) = names.iter().find_map(|name| answer.headers.get(*name)) else {
            let expected = format!("the header {}", names.join(" or "));
            return Err(malformed(&self.from(), &expected, "none"));
        };
        self.read(answer::chain(&String::from_utf8_lossy(value.as_bytes())))
    }
}

#[cfg(test)]
mod tests;
