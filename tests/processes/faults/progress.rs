//! Leaders that cannot make progress, and what the status reports about them.
