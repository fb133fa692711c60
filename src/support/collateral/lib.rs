//! Fetches and caches collateral from a file, a PCCS, a simulator or Intel's PCS. The cache returns nothing older than
//! what this process has verified since it started.
//!
//! Fetched collateral is bounded, complete and for the requested platform, and its signed texts are kept byte for byte.
//! It is *not* verified here. A caller that has verified it reports so ([`Cache::accepted`]), and only then do its
//! numbers and dates become the minimum ([`Floors`]), which also applies without a source. Only the configured source
//! is contacted, and with Intel's PCS also the host of Intel's root CRL.

mod answer;
mod cache;
mod error;
mod facts;
mod file;
mod floors;
mod pcs;
mod place;
#[cfg(test)]
mod testing;
mod transport;

pub use cache::Cache;
pub use error::CollateralError;
pub use facts::Facts;
pub use floors::Floors;
pub use place::{Place, PlaceRefused, Server};

use futures_util::future::BoxFuture;
use synod_attest::{Endorsements, PckCa, PlatformId};

/// A provider of collateral.
pub trait Source: Send + Sync {
    /// Fetches unverified collateral for this platform, within a bounded time.
    fn fetch(&self, platform: PlatformId) -> BoxFuture<'_, Result<Endorsements, CollateralError>>;

    /// The source's name, for messages.
    fn name(&self) -> String;
}

/// Creates the source for this location, without opening it.
pub fn source(place: &Place) -> Box<dyn Source> {
    match place {
        Place::File(path) => Box::new(file::Files::new(path)),
        Place::Unix(path) => Box::new(pcs::Pcs::new(transport::Transport::unix(path))),
        Place::Http(server) => Box::new(pcs::Pcs::new(transport::Transport::to(server))),
    }
}

/// The source of Intel's early collateral at this place: the TCB level that will become standard. A file has none.
pub fn early_source(place: &Place) -> Option<Box<dyn Source>> {
    let transport = match place {
        Place::File(_) => return None,
        Place::Unix(path) => transport::Transport::unix(path),
        Place::Http(server) => transport::Transport::to(server),
    };
    Some(Box::new(pcs::Pcs::new(transport).early()))
}

/// The FMSPC as in file names and requests: `b0c06f000000`.
pub(crate) fn fmspc(platform: PlatformId) -> String {
    hex::encode(platform.fmspc)
}

/// The CA's name as in file names and requests.
pub(crate) fn ca(platform: PlatformId) -> &'static str {
    match platform.ca {
        PckCa::Platform => "platform",
        PckCa::Processor => "processor",
    }
}
