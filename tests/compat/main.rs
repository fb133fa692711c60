//! Holds release 9bb57b5 in place.

mod api;
