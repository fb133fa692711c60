//! Sending a transaction and reporting its outcome.
