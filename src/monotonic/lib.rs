//! Named monotonic counters.
