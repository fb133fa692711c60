//! Trades in batches, from feature level 2 on, and the frames that carry them.

pub use crate::signed::batch::{BatchFrame, fits_datagram};
pub use crate::{signed::frame::is_batch, trade::batch::*};
