//! What it costs to follow the chain, for callers that budget their requests.

use crate::read::ancestry::WALK_BLOCKS_MAX;

/// Requests to each endpoint that [`Chain::ancestor`](crate::Chain::ancestor) makes for a block `distance` below the
/// tip.
pub fn ancestry_requests(distance: u64) -> u64 {
    if distance > WALK_BLOCKS_MAX {
        1
    } else {
        distance
    }
}
