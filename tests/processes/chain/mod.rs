//! Clusters whose chain is unreachable, forked, behind or misreported.

pub mod forks;
mod lying_endpoint;
mod outage;
mod view;
