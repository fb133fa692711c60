//! TLS on the API's port: this boot's own key, self-signed or under the cluster's CA, or the operator's files.

use super::measured;
use super::resolver::{Resolver, Value};
use std::path::PathBuf;
use synod_net::certificate::{Certificate, CertificateFiles, ClientCa};

const TLS_OPTIONS: [&str; 2] = ["http-tls", "http-tls-cert"];

impl Resolver<'_> {
    /// The certificate, and whether the cluster's CA signs it. Without one, only a gateway can encrypt requests.
    pub(super) fn http_tls(&mut self) -> (Option<Certificate>, bool) {
        let own = self.optional("http-tls");
        let cluster_ca = own.as_ref().is_some_and(|own| own.text == "cluster");
        (self.certificate(own), cluster_ca)
    }

    /// Runs after `http_tls`.
    pub(super) fn client_ca(&mut self) -> Option<ClientCa> {
        let value = self.optional("http-client-ca")?;
        self.require_tls(&value);
        let text = match value.text.contains('\n') || value.text.contains("-----BEGIN") {
            // An environment file has one line for each variable.
            true => Ok(value.text.replace("\\n", "\n")),
            false if !self.has_files() => return None,
            // Comments between the certificates may be in any encoding.
            false => measured::file(&value.text, |bytes| {
                synod_input::text(bytes)
                    .or_else(|_| Ok(String::from_utf8_lossy(bytes).into_owned()))
            }),
        };
        let ca = text.and_then(|text| ClientCa::from_pem(&text).map_err(|why| why.to_string()));
        let remedy =
            "pass the certificate of the CA that signs your clients, as a PEM file or PEM text";
        ca.map_err(|why| {
            self.reject(
                &value.origin,
                &format!("cannot read the CAs: {why}"),
                remedy,
            )
        })
        .ok()
    }

    pub(super) fn require_tls(&mut self, option: &Value) {
        let mut read = self.origins.iter();
        if !read.any(|(name, text, _)| TLS_OPTIONS.contains(&name.as_str()) && !text.is_empty()) {
            let problem = "client certificates need TLS that ends inside the node";
            self.reject(&option.origin, problem, "set --http-tls cluster");
        }
    }

    fn certificate(&mut self, own: Option<Value>) -> Option<Certificate> {
        let chain = self.optional("http-tls-cert");
        let key = self.optional("http-tls-key");
        let remedy =
            "pass either --http-tls cluster or self, or both --http-tls-cert and --http-tls-key";
        match (own, chain, key) {
            (None, None, None) => None,
            (Some(own), None, None) if ["self", "cluster"].contains(&own.text.as_str()) => {
                Some(Certificate::Own)
            }
            (Some(own), None, None) => {
                self.fault(&own, "cluster or self", remedy);
                None
            }
            (None, Some(_), Some(_)) if !self.has_files() => None,
            (None, Some(chain), Some(key)) => {
                let (cert, secret) = (PathBuf::from(&chain.text), PathBuf::from(&key.text));
                let files = CertificateFiles::open(cert, secret).map_err(|why| {
                    let origin = format!("{} and {}", chain.origin, key.origin);
                    let remedy = "pass the PEM files of a certificate chain and its private key";
                    self.reject(&origin, &why.to_string(), remedy);
                });
                files.ok().map(Certificate::Files)
            }
            (Some(own), ..) => {
                let problem = "it cannot be combined with certificate files";
                self.reject(&own.origin, problem, remedy);
                None
            }
            (None, Some(alone), None) | (None, None, Some(alone)) => {
                let problem = "a certificate and its private key are both needed";
                self.reject(&alone.origin, problem, remedy);
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::config::tests::{none, raw};
    use crate::config::{Config, Faults};
    use synod_net::certificate::Certificate;

    #[test]
    fn a_client_ca_is_a_file_or_text_and_needs_tls() {
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let key = rcgen::KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, [b"M\xfcller\r\n", pem.as_bytes()].concat()).unwrap();
        let args = |text: &str| raw(&[("http-tls", "self"), ("http-client-ca", text)]);
        for text in [
            file.path().display().to_string(),
            pem.replace('\n', "\\n"),
            pem.replace('\n', " \r\n  "),
            pem.trim().repeat(2),
        ] {
            assert!(
                Config::resolve(&args(&text), &none)
                    .unwrap()
                    .client_ca
                    .is_some()
            );
        }
        for wrong in [
            args("/nowhere"),
            args(&key.serialize_pem()),
            args(&format!("{pem}{}", &pem[..99])),
            raw(&[("http-client-ca", &pem)]),
        ] {
            let Faults(faults) = Config::resolve(&wrong, &none).unwrap_err();
            assert_eq!(faults[0].origin, "--http-client-ca");
        }
    }

    #[test]
    fn certificate_is_self_signed_or_a_matching_pair_of_files() {
        let config = Config::resolve(&raw(&[]), &none).expect("complete");
        assert!(config.http_tls.is_none() && config.api_url() == "http://127.0.0.1:8082");
        let own = [("http-tls", "self")];
        let config = Config::resolve(&raw(&own), &none).expect("complete");
        assert!(matches!(config.http_tls, Some(Certificate::Own)));
        let elsewhere = [
            ("http-tls", "self"),
            ("http-host", "10.0.0.7"),
            ("chain-id", "1"),
        ];
        let config = Config::resolve(&raw(&elsewhere), &none).expect("complete");
        assert_eq!(config.api_url(), "https://10.0.0.7:8082");

        let cert = ("http-tls-cert", "/nowhere/cert.pem");
        let key = ("http-tls-key", "/nowhere/key.pem");
        type Case<'a> = (&'a [(&'static str, &'a str)], &'a str);
        let cases: [Case<'_>; 5] = [
            (&[("http-tls", "yes")], "--http-tls"),
            (&[("http-tls", "self"), cert, key], "--http-tls"),
            (&[cert], "--http-tls-cert"),
            (&[key], "--http-tls-key"),
            (&[cert, key], "--http-tls-cert and --http-tls-key"),
        ];
        for (wrong, origin) in cases {
            let Faults(faults) = Config::resolve(&raw(wrong), &none).expect_err("one fault");
            let origins: Vec<&str> = faults.iter().map(|fault| fault.origin.as_str()).collect();
            assert_eq!(origins, [origin], "{faults:?}");
        }
    }
}
