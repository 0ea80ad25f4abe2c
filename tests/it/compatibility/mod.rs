//! Programs and data of earlier releases.

mod library;
pub(crate) mod released_data;
mod released_features;
mod released_rest;
