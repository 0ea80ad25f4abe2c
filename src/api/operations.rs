//! Connects the unary rows of the [operation table](kvstore_core::operations) to their handlers, so
//! that a transport can serve all of them with one generic function.

use kvstore_core::error::Result;
use kvstore_net::proto::v1;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Api;
use super::call::Call;

/// The request message of a unary operation.
pub trait Unary: prost::Message + Default + DeserializeOwned + 'static {
    type Response: Serialize + Send + 'static;

    /// Calls the operation's handler.
    fn run(self, api: &Api, call: Call) -> impl Future<Output = Result<Self::Response>> + Send;
}

/// A function that is generic over the request message, which a closure cannot be.
pub trait UnaryVisitor {
    type Output;

    fn visit<R: Unary>(self) -> Self::Output;
}

macro_rules! connect_handlers {
    ($(service $module:ident::$service:ident {
        unary { $($rpc:ident $handler:ident($request:ident) -> $response:ident $class:tt $($start:ident)?;)* }
        streaming $streaming:tt
    })*) => {
        $($(impl Unary for v1::$request {
            type Response = v1::$response;

            fn run(self, api: &Api, call: Call) -> impl Future<Output = Result<Self::Response>> + Send {
                api.$handler(self, call)
            }
        })*)*

        /// Calls `visitor` with the request type of the unary RPC named `rpc`, if there is one.
        pub fn visit_unary<V: UnaryVisitor>(rpc: &str, visitor: V) -> Option<V::Output> {
            match rpc {
                $($(stringify!($rpc) => Some(visitor.visit::<v1::$request>()),)*)*
                _ => None,
            }
        }
    };
}

kvstore_core::operation_table!(connect_handlers);
