//! etcd's v3 API over gRPC and JSON, served from the key-value state machine.
