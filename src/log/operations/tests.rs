//! Tests of the store of operations.
