//! A multi-version key-value store with etcd's semantics, as a state machine of the log.
