//! Tests of the wire format: each value has one encoding, only its author can sign a frame, and malformed input is
//! refused with a reason. The golden values define the format, so changing one requires a new version.
#![allow(unreachable_pub)] // a test program exports nothing
#![allow(clippy::unwrap_used)] // A panic fails the test.

mod ballots;
mod batches;
mod bytes;
mod causal;
mod clocks;
mod encryption;
mod frames;
mod hellos;
mod hostile;
mod membership;
mod messages;
mod support;
mod trades;
