//! Keystores, passwords and node addresses.
