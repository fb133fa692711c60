//! HTTP clients for servers on this machine.

use std::time::Duration;

pub fn client() -> reqwest::Client {
    client_for(Duration::from_secs(10))
}

pub fn client_for(timeout: Duration) -> reqwest::Client {
    // reqwest needs a TLS provider even for plain HTTP. Only the first call installs it.
    let _ = synod_tls::provider().install_default();
    let client = reqwest::Client::builder().no_proxy().timeout(timeout);
    // Without this, each new client would parse all of the system's root certificates.
    client.tls_certs_only([]).build().unwrap()
}
