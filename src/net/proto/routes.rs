//! Descriptors of the REST routes and their request messages, generated from `proto/`.

/// Every route that a `google.api.http` annotation declares.
pub static ROUTES: &[Route] = include!(concat!(env!("OUT_DIR"), "/routes.rs"));

/// A binding of an RPC to the path `prefix`, or to `prefix/{variable}suffix`.
#[derive(Debug)]
pub struct Route {
    pub rpc: &'static str,
    pub method: &'static str,
    pub prefix: &'static str,
    /// The field that the path sets. Empty if there is none.
    pub variable: &'static str,
    pub suffix: &'static str,
    /// The field that the body sets: `*` for all fields, and empty for none.
    pub body: &'static str,
    /// True if the request or the response contains JSON text.
    pub has_documents: bool,
    pub fields: &'static [Field],
}

/// A field of a request message.
#[derive(Debug)]
pub struct Field {
    /// The name in lowerCamelCase.
    pub name: &'static str,
    pub proto_name: &'static str,
    pub number: u32,
    pub is_list: bool,
    /// Fields of a message that have the same index are mutually exclusive.
    pub oneof: Option<i32>,
    pub kind: Kind,
}

/// The type of a field.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    String,
    Bytes,
    Bool,
    /// `uint32` or `uint64`, with its maximum.
    Unsigned(u64),
    /// `sint64`.
    Signed,
    /// The names of the values, indexed by number.
    Enum(&'static [&'static str]),
    Message(&'static [Field]),
    /// `map<string, string>`.
    Map,
}
