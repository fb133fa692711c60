//! TLS on the API's port: this boot's own key, self-signed or under the cluster's CA, or the operator's files.

use super::resolver::{Resolver, Value};
use std::path::PathBuf;
use synod_net::certificate::{Certificate, CertificateFiles};

impl Resolver<'_> {
    /// The certificate, and whether the cluster's CA signs it. Without one, only a gateway can encrypt requests.
    pub(super) fn http_tls(&mut self) -> (Option<Certificate>, bool) {
        let own = self.optional("http-tls");
        let cluster_ca = own.as_ref().is_some_and(|own| own.text == "cluster");
        (self.certificate(own), cluster_ca)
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
                    self.reject(&origin, &why, remedy);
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
    use crate::config::tests::{none, said};
    use crate::config::{Config, Faults};
    use synod_net::certificate::Certificate;

    #[test]
    fn a_certificate_is_this_boots_own_or_a_pair_of_files_that_fit() {
        let config = Config::resolve(&said(&[]), &none).expect("complete");
        assert!(config.http_tls.is_none() && config.api() == "127.0.0.1:8082");
        let own = [("http-tls", "self")];
        let config = Config::resolve(&said(&own), &none).expect("complete");
        assert!(matches!(config.http_tls, Some(Certificate::Own)));
        let elsewhere = [
            ("http-tls", "self"),
            ("http-host", "10.0.0.7"),
            ("chain-id", "1"),
        ];
        let config = Config::resolve(&said(&elsewhere), &none).expect("complete");
        assert_eq!(config.api(), "https://10.0.0.7:8082");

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
            let Faults(faults) = Config::resolve(&said(wrong), &none).expect_err("one fault");
            let origins: Vec<&str> = faults.iter().map(|fault| fault.origin.as_str()).collect();
            assert_eq!(origins, [origin], "{faults:?}");
        }
    }
}
