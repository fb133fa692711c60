//! Cold starts with a stale disk.
