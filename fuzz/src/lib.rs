//! What the fuzz targets share.

mod guest;
pub mod memory;
pub mod sample;

pub use guest::{Answer, End, answers, converse};

use std::path::Path;

/// Checks that the target accepts each generated input, and writes it to the directory in `FUZZ_SEEDS`, if that is set.
/// Seeds are generated at every start, so they follow changes of the formats.
pub fn seed(seeds: impl IntoIterator<Item = Vec<u8>>, accepts: fn(&[u8]) -> bool) {
    let Some(dir) = std::env::var_os("FUZZ_SEEDS") else {
        return;
    };
    for (number, seed) in seeds.into_iter().enumerate() {
        assert!(
            accepts(&seed),
            "seed {number} is rejected: {}",
            seed.escape_ascii()
        );
        let path = Path::new(&dir).join(format!("seed-{number}"));
        std::fs::write(path, seed).expect("the corpus is writable");
    }
}

/// Runs a future on a paused clock.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    guest::RUNTIME.with(|runtime| runtime.block_on(future))
}
