//! The released protobuf modules, and their conversions to and from the working modules.

pub mod proto;
pub mod streams;

include!(concat!(env!("OUT_DIR"), "/forwarding.rs"));
