//! Tests of the encodings of operations.
