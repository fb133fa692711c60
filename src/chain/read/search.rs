//! Searches for RPC block numbers, on chains where the contract's `block.number` counts something else.

use crate::ChainError;

/// The first block for which `holds` is true, given that it is true from there up to `head`. The search starts at the
/// head, so a recent block takes few requests and no old state.
pub(super) async fn first_block<F: Future<Output = Result<bool, ChainError>>>(
    head: u64,
    holds: impl Fn(u64) -> F,
) -> Result<u64, ChainError> {
    // The block is in `low..=high`. The step doubles until it overshoots, and bisection takes over.
    let (mut low, mut high, mut step) = (0, head, 1_u64);
    while low < high {
        let probe = high.saturating_sub(step).max(low + (high - low) / 2);
        if holds(probe).await? {
            high = probe;
        } else {
            low = probe + 1;
        }
        step = step.saturating_mul(2);
    }
    Ok(high)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[tokio::test]
    async fn the_search_costs_requests_by_depth_not_by_chain_length() {
        const HEAD: u64 = 475_000_000;
        for (depth, most) in [(0, 1), (1, 3), (100, 14), (HEAD, 60)] {
            let asked = Cell::new(0);
            let holds = |number| {
                asked.set(asked.get() + 1);
                std::future::ready(Ok(number >= HEAD - depth))
            };
            assert_eq!(first_block(HEAD, holds).await.unwrap(), HEAD - depth);
            assert!(asked.get() <= most, "{} at depth {depth}", asked.get());
        }
    }
}
