//! Following the chain with few requests.
