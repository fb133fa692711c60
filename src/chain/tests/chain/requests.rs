//! Retries, pacing and failover of single requests.
