//! Generates the gRPC adapters of the admin services from their table.

/// A row has the RPC's name, its method and its messages. `permission_of` in the API crate has the
/// permissions. Each service has three groups of rows:
///
/// * `forwarded`: the adapter checks the permission again, and evaluates the row's expression with
///   the `AdminApi`, the request message and the `Grant`.
/// * `handled`: the adapter calls the `Handler` method of the same name. That method must authorize
///   the caller, because a change is registered for the audit log before it is authorized.
/// * `streaming`: the adapter calls the function of the same name, which must authorize each item.
macro_rules! admin_services {
    ($(service $module:ident::$service:ident {
        forwarded { $(
            $f_rpc:ident $f_method:ident($f_request:ident) -> $f_response:ident
                |$admin:pat_param, $message:pat_param, $granted:pat_param| $result:expr;
        )* }
        handled { $($rpc:ident $method:ident($request:ident) -> $response:ident;)* }
        streaming { $(
            $s_rpc:ident $s_method:ident($input:ty) -> $stream:ident = $output:ty;
        )* }
    })*) => {
        $(#[deny(clippy::missing_trait_methods, reason = "a default method would hide a missing row")]
        impl pb::$module::$service for AdminApi {
            $(type $stream = $output;)*

            kvstore_net::grpc_methods! {
                $(async fn $f_method(admin: &AdminApi, request: Request<pb::$f_request>) -> Reply<pb::$f_response> {
                    let $granted = admin.api.authorize_rpc(stringify!($f_rpc), &request).map_err(reject)?;
                    let $admin = admin;
                    let $message = request.into_inner();
                    async { $result }.await.map(Response::new).map_err(reject)
                })*

                $(async fn $method(admin: &AdminApi, request: Request<pb::$request>) -> Reply<pb::$response> {
                    let (handler, message) = Handler::split(admin, request);
                    handler.$method(message).await.map(Response::new).map_err(reject)
                })*

                $(async fn $s_method(admin: &AdminApi, request: Request<$input>) -> Reply<$output> {
                    $s_method(admin, request)
                })*
            }
        })*
    };
}

pub(super) use admin_services;
