//! Extends `kvstore-client` with what a node needs: the REST router, the peer protocol's messages,
//! node TLS and certificate issuing.

pub mod net;
pub mod proto;

use kvstore_storage::util;
