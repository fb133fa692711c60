//! The response to `GetTlsKey`: a private key and its certificate chain, decoded from PEM.

use crate::AgentError;
use serde::Deserialize;
use zeroize::Zeroizing;

/// A KMS issues three certificates: the leaf, the app's CA and the root.
const CHAIN_MAX: usize = 8;

/// A TLS identity of this application. It has no `Debug`, because it holds a secret.
#[non_exhaustive]
pub struct ClientCertificate {
    /// The private key as PKCS#8 DER.
    pub key: Zeroizing<Vec<u8>>,
    /// DER certificates, starting with the leaf.
    pub chain: Vec<Vec<u8>>,
}

#[derive(Deserialize)]
struct Response {
    key: String,
    certificate_chain: Vec<String>,
}

/// Errors never quote the response, because it holds the key.
pub(crate) fn parse(body: &[u8]) -> Result<ClientCertificate, AgentError> {
    let malformed = |expected: &str| AgentError::Malformed {
        method: "GetTlsKey",
        expected: expected.to_owned(),
        found: "something else (not shown, because it may be a key)".to_owned(),
    };
    let response: Response = serde_json::from_slice(body)
        .map_err(|_| malformed("a JSON object with key and certificate_chain"))?;
    let key = decode(&Zeroizing::new(response.key), "PRIVATE KEY").map(Zeroizing::new);
    let key = key.ok_or_else(|| malformed("a PKCS#8 key as PEM"))?;
    let chain = response.certificate_chain.iter();
    let chain: Option<Vec<_>> = chain.map(|pem| decode(pem, "CERTIFICATE")).collect();
    let chain = chain.filter(|chain| (1..=CHAIN_MAX).contains(&chain.len()));
    let chain = chain.ok_or_else(|| malformed(&format!("1 to {CHAIN_MAX} certificates as PEM")))?;
    Ok(ClientCertificate { key, chain })
}

fn decode(pem: &str, label: &str) -> Option<Vec<u8>> {
    let (found, der) = pem_rfc7468::decode_vec(pem.trim().as_bytes()).ok()?;
    (found == label).then_some(der)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pem(label: &str) -> String {
        format!("-----BEGIN {label}-----\nc2VjcmV0\n-----END {label}-----\n")
    }

    #[test]
    fn malformed_responses_are_rejected_without_quoting_the_key() {
        let (key, certificate) = (pem("PRIVATE KEY"), pem("CERTIFICATE"));
        let good = json!({"key": key, "certificate_chain": [certificate]});
        assert_eq!(*parse(good.to_string().as_bytes()).unwrap().key, b"secret");
        for bad in [
            json!({"key": key}),
            json!({"key": key, "certificate_chain": key}),
            json!({"key": key, "certificate_chain": []}),
            json!({"key": key, "certificate_chain": [key]}),
            json!({"key": key, "certificate_chain": vec![&certificate; CHAIN_MAX + 1]}),
            json!({"key": pem("EC PRIVATE KEY"), "certificate_chain": [certificate]}),
        ] {
            let error = parse(bad.to_string().as_bytes()).map(drop).unwrap_err();
            assert!(!error.to_string().contains("c2VjcmV0"), "{error}");
        }
    }
}
