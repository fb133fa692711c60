//! The HTTP client of all commands. It uses no proxy, follows no redirect and trusts only the built-in public CAs.

use anyhow::anyhow;
use reqwest::ClientBuilder;
use synod_chain::Roots;

/// Time limits are the caller's.
pub(crate) fn client() -> anyhow::Result<ClientBuilder> {
    Roots::default().client().map_err(|why| anyhow!("{why}"))
}
