//! Signed reads of keys.

use super::{Client, Shared, random};
use crate::answer;
use crate::error::Error;
use crate::transport::Node;
use std::sync::Arc;
use synod_proof::{ReadRequest, SignedRead};
use synod_wire::Hash;

impl Client {
    /// Reads keys of this client's namespace, and verifies the answer like a counter's. A nonce of zero is replaced by a
    /// random one. Check [`SignedRead::is_complete`] before you take a range to have no other keys.
    pub async fn read_keys(&self, mut request: ReadRequest) -> Result<SignedRead, Error> {
        request
            .check()
            .map_err(|why| Error::Invalid(why.to_owned()))?;
        if request.nonce == Hash::ZERO {
            request.nonce = random();
        }
        let Shared {
            config,
            transport,
            signers,
            ..
        } = &*self.0;
        let (request, before) = (&request, *self.trust());
        let attempt = |node: Arc<Node>| async move {
            let answer = transport.read(&node, request).await?;
            let voters = answer::verify_read(&answer, self.app(), request, config)?;
            signers
                .verify((&voters, &answer.proof.signed), transport, &node, config)
                .await?;
            Ok(answer)
        };
        let answer = Box::pin(transport.retry(attempt)).await?;
        before.check_read(&answer.proof)?;
        self.trust().record(&answer.proof);
        Ok(answer)
    }
}
