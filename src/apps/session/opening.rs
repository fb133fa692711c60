//! The first message of a session, which the owner signs.
//!
//! The signature covers a value that only the two ends of this TLS connection can derive. So it is of no use on another
//! connection, even to somebody who poses as a copy.

use crate::frames::{Frame, write_frame};
use crate::request::Request;
use crate::session::Session;
use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use synod_net::application::{Identity, Route, SESSION, channel_binding};
use synod_wire::Address;
use synod_wire::key::{message_digest, signer};

#[derive(Clone, Serialize, Deserialize)]
pub struct Opening {
    /// It stays encoded, so that an older guard can say that it does not know the request.
    request: Vec<u8>,
    signature: Vec<u8>,
}

/// What a signature is valid for.
#[derive(Clone, Copy)]
pub struct Scope {
    pub app: Address,
    /// The instance id of the copy's CVM.
    pub copy: Address,
    pub channel_binding: [u8; 32],
}

/// Signs a digest with the owner's key.
pub type Sign<'a> = &'a (dyn Fn([u8; 32]) -> Vec<u8> + Sync);

impl Scope {
    /// The digest (EIP-191) of the line that the owner signs.
    fn digest(&self, request: &[u8]) -> [u8; 32] {
        let (app, copy, tls) = (self.app, self.copy, hex::encode(self.channel_binding));
        let request = hex::encode(Sha256::digest(request));
        let line =
            format!("Synod guard session: app={app} copy={copy} tls={tls} request={request}");
        message_digest(line.as_bytes())
    }
}

impl Opening {
    pub fn new(request: &Request, scope: &Scope, sign: Sign<'_>) -> Result<Self> {
        let request = postcard::to_stdvec(request)?;
        let signature = sign(scope.digest(&request));
        Ok(Self { request, signature })
    }

    /// The request, which may not be signed.
    pub fn request(&self) -> Result<Request> {
        let request = postcard::from_bytes(&self.request);
        request.context("this copy's guard does not know the request. Upgrade its image")
    }

    /// The account that has signed the request for this scope. For another scope it is a random one.
    pub fn signer(&self, scope: &Scope) -> Option<Address> {
        signer(&scope.digest(&self.request), &self.signature)
    }
}

/// Opens a session with the copy whose instance id is in `route`. It returns once the copy has accepted the request.
pub async fn open(
    identity: &Identity,
    route: Route<'_>,
    request: &Request,
    sign: Sign<'_>,
) -> Result<Session> {
    let mut stream = identity.dial(route, Some(SESSION)).await?;
    let scope = Scope {
        app: identity.app,
        copy: route.id,
        channel_binding: channel_binding(stream.get_ref().1)?,
    };
    write_frame(&mut stream, &Opening::new(request, &scope, sign)?).await?;
    let mut session = Session::start(stream);
    let answer = session.incoming.next().await?;
    ensure!(answer == Frame::Accepted, "its server is not guard");
    Ok(session)
}
