//! Descriptors of the etcd API's methods and messages, generated from `proto/etcd/`. The JSON
//! gateway interprets them, which compiles much faster than generated code for each message.

include!(concat!(env!("OUT_DIR"), "/etcd_schema.rs"));

/// An RPC.
#[derive(Debug)]
pub struct Method {
    /// The gRPC path, such as `/etcdserverpb.KV/Range`.
    pub path: &'static str,
    pub request: MessageType,
    pub response: MessageType,
    pub streams_requests: bool,
    pub streams_responses: bool,
}

/// A message type. It is an index and not a reference, because transactions are recursive.
#[derive(Debug, Clone, Copy)]
pub struct MessageType(usize);

/// A field of a message.
#[derive(Debug)]
pub struct Field {
    /// The name in the .proto file.
    pub name: &'static str,
    /// The name in lowerCamelCase.
    pub json_name: &'static str,
    pub number: u32,
    pub is_list: bool,
    /// Fields of a message that have the same index are mutually exclusive.
    pub oneof: Option<u32>,
    pub kind: Kind,
}

/// The type of a field.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    String,
    Bytes,
    Bool,
    Int64,
    Uint64,
    /// The names of the values, indexed by number.
    Enum(&'static [&'static str]),
    Message(MessageType),
}

impl Method {
    /// Returns the RPC with this gRPC path, unless it is not supported.
    pub fn find(path: &str) -> Option<&'static Self> {
        METHODS.iter().find(|method| method.path == path)
    }

    /// Returns all supported RPCs.
    pub fn all() -> &'static [Self] {
        METHODS
    }
}

impl MessageType {
    /// Returns the fields, of which there are at most 64.
    pub fn fields(self) -> &'static [Field] {
        MESSAGES[self.0]
    }
}
