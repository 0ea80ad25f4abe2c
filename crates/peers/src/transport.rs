//! The traits for sending messages to other nodes and receiving theirs.

pub use kvstore_internal_peers::transport::{
    Failure, IN_FLIGHT_BYTES_MAX, Lane, Receiver, RequestHandler, Transport,
};

pub use crate::compat::transport::*;
