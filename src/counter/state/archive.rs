//! Moves decided trades to the log's archive at feature level 2. These numbers and the encoding are part of that level.

use std::num::NonZeroUsize;
use synod_ledger::{Accounts, TradeRecord, Window};
use synod_log::{Context, FeatureLevel};

const BLOCK_RECORDS: NonZeroUsize = NonZeroUsize::new(1_024).expect("it is not zero");
/// Trades in one block, which takes about 100 KB, or 360 KB with the longest notes.
pub(crate) const BLOCK_LEN: u64 = BLOCK_RECORDS.get() as u64;
/// A block is archived a whole block before it leaves the memory. A search of the archive stays valid for that long.
const WINDOW: Window = Window::new(BLOCK_RECORDS, 2 * BLOCK_RECORDS.get());

/// Archives every complete block that is not archived yet. When the level rises, that is the whole history.
pub(crate) fn update(accounts: &mut Accounts, context: &mut Context) {
    if context.log().level < FeatureLevel::V2 {
        return;
    }
    accounts.start_archiving(WINDOW);
    accounts.archive(|number, records| {
        let bytes = postcard::to_stdvec(records).expect("writing to memory does not fail");
        context.archive(number, bytes);
    });
}

/// The records of a block that has been verified.
pub(crate) fn decode(block: &[u8]) -> Vec<TradeRecord> {
    postcard::from_bytes(block).expect("the hash shows that `update` wrote this block")
}
