//! A deterministic simulation of whole replicas.
