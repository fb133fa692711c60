//! Owners' commands and refunds when an endpoint fails after a transaction is signed.
