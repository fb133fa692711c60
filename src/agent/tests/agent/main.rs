//! Tests of the guest agent client, against running servers and against recordings.
#![allow(unreachable_pub)] // a test program exports nothing
#![allow(clippy::unwrap_used)] // A panic fails the test.

mod live;
mod recorded;
