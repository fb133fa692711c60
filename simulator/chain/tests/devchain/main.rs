//! Tests of the development chain over its sockets.
#![allow(clippy::unwrap_used)] // A panic fails the test.

mod lan;
mod served;
