//! Trades in batches, from feature level 2 on, and the frames that carry them.

pub use crate::seal::batch::{BatchFrame, fits_datagram};
pub use crate::{seal::frame::is_batch, trade::batch::*};
