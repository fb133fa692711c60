//! Tests of the development chain over its sockets.
#![allow(unreachable_pub)] // a test program exports nothing
#![allow(clippy::unwrap_used)] // A panic fails the test.

mod lan;
mod replicas;
mod served;
