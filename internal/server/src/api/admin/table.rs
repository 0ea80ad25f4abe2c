//! Generates the gRPC adapters and the permissions of the admin services from their table.

/// A row has the RPC's name, its method and messages, and the permission that the authentication
/// layer requires. Each service has three groups of rows:
///
/// * `forwarded`: the adapter checks the permission again, and evaluates the row's expression with
///   the `AdminApi`, the request message and the `Grant`.
/// * `handled`: the adapter calls the `Handler` method of the same name. That method must authorize
///   the caller, because a change is registered for the audit log before it is authorized.
/// * `streaming`: the adapter calls the function of the same name, which must authorize each item.
macro_rules! admin_services {
    ($(service $module:ident::$service:ident {
        forwarded { $(
            $f_rpc:ident $f_method:ident($f_request:ident) -> $f_response:ident [$f_need:ident]
                |$admin:pat_param, $message:pat_param, $granted:pat_param| $result:expr;
        )* }
        handled { $($rpc:ident $method:ident($request:ident) -> $response:ident [$need:ident];)* }
        streaming { $(
            $s_rpc:ident $s_method:ident($input:ty) -> $stream:ident = $output:ty, [$s_need:ident];
        )* }
    })*) => {
        $(#[tonic::async_trait]
        #[deny(clippy::missing_trait_methods, reason = "a default method would hide a missing row")]
        impl pb::$module::$service for AdminApi {
            $(async fn $f_method(&self, request: Request<pb::$f_request>) -> Reply<pb::$f_response> {
                let $granted = self.granted(&request, Permission::$f_need)?;
                let $admin = self;
                let $message = request.into_inner();
                async { $result }.await.map(Response::new).map_err(reject)
            })*

            $(async fn $method(&self, request: Request<pb::$request>) -> Reply<pb::$response> {
                let (handler, message) = Handler::split(self, request);
                handler.$method(message).await.map(Response::new).map_err(reject)
            })*

            $(type $stream = $output;

            async fn $s_method(&self, request: Request<$input>) -> Reply<Self::$stream> {
                $s_method(self, request)
            })*
        })*

        /// Returns the permission that an RPC requires. Unknown RPCs require `admin`.
        pub(in crate::api) fn permission_of(rpc: &str) -> Permission<'static> {
            match rpc {
                $(
                    $(stringify!($f_rpc) => Permission::$f_need,)*
                    $(stringify!($rpc) => Permission::$need,)*
                    $(stringify!($s_rpc) => Permission::$s_need,)*
                )*
                _ => Permission::Admin,
            }
        }
    };
}

pub(super) use admin_services;
