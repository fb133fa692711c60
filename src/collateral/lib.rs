//! Where endorsements come from: a file, a PCCS, a simulator, Intel's PCS; and a cache that hands out nothing older than what
//! this process has verified. A process that starts has verified nothing yet.
//!
//! Rule: what is fetched here is bounded, complete and for the platform that was asked for, and the signed texts are kept
//! to the byte; it is *not* believed here. Whoever appraises with it says so ([`Cache::accepted`]), and only then do its
//! numbers and dates become the least that counts ([`Floors`]), with a source and without one. Nothing is asked that the
//! operator did not name.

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

/// Gives collateral for a platform.
pub trait Source: Send + Sync {
    /// Collateral for this platform, unverified; within a bounded time.
    fn fetch(&self, platform: PlatformId) -> BoxFuture<'_, Result<Endorsements, CollateralError>>;

    /// For messages: where it comes from.
    fn name(&self) -> String;
}

/// The source at this place. Nothing is opened yet.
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

/// As in the names of files and in requests: `b0c06f000000`.
pub(crate) fn fmspc(platform: PlatformId) -> String {
    hex::encode(platform.fmspc)
}

/// As in the names of files and in requests.
pub(crate) fn ca(platform: PlatformId) -> &'static str {
    match platform.ca {
        PckCa::Platform => "platform",
        PckCa::Processor => "processor",
    }
}
