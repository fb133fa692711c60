//! Tests of the chain client. They share one binary to save link time.
#![allow(unreachable_pub)] // a test program exports nothing
#![allow(clippy::unwrap_used)] // a test that cannot go on stops where it stands

mod allow_list;
mod anchor;
mod common;
mod fees;
mod https;
mod lies;
mod lifecycle;
mod quorum;
mod receipts;
mod reference;
mod refusals;
mod released;
mod requests;
mod transactions;

use common::client;
use synod_testing::rpc as liar;
