//! Slow links, distant members, clock steps and mismatched timing.
