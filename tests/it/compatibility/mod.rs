//! Programs and data of earlier releases.

mod library;
mod public_paths;
pub(crate) mod released_data;
mod released_rest;
