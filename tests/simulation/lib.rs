//! The tests that run whole nodes in one process, mostly in the deterministic simulator.
//!
//! They have their own crate so that they compile without optimization, but can link optimized
//! libraries.

#![cfg(test)]

mod api_calls;
mod everything;
mod node;
mod router;
