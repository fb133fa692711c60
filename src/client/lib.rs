//! A client for rollback-proof counters.
