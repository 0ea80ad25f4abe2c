//! Generates the macro `implement_released_service!`, which implements a released gRPC trait for a
//! type that implements the working trait.

use heck::{ToSnakeCase as _, ToUpperCamelCase as _};
use prost_types::{MethodDescriptorProto, ServiceDescriptorProto};

use crate::working::Package;

/// Returns the definition of the macro, given the [`rules`] of all packages.
pub(crate) fn generate(rules: &str) -> String {
    format!(
        "/// `implement_released_service!(KvService for Api {{ ... }})` implements the released trait by converting
/// the messages and calling the working trait. It expands to nothing while both are the same trait.
/// The braces contain the associated types, in which `released` names the released module.
#[macro_export]
macro_rules! implement_released_service {{\n{rules}}}\n"
    )
}

/// Returns a macro rule for each released service of `package`, whose Rust module is named `module`.
pub(crate) fn rules(package: &Package<'_>, module: &str) -> String {
    let rule = |service: &ServiceDescriptorProto| {
        let name = service.name();
        let code = package.is_copied(name).then(|| implementation(package, module, service));
        format!(
            "({name} for $type:ty {{ $($stream_types:tt)* }}) => {{ {} }};\n",
            code.unwrap_or_default()
        )
    };
    package.released.service.iter().map(rule).collect()
}

fn implementation(package: &Package<'_>, module: &str, service: &ServiceDescriptorProto) -> String {
    let path = format!("{}_server::{}", service.name().to_snake_case(), service.name());
    let methods: String = service.method.iter().map(|rpc| method(package, rpc)).collect();
    format!(
        "const _: () = {{
    use $crate::compat::proto::{module} as released;
    use $crate::proto::{module}::{path} as Working;
    use released::{path} as Released;

    impl Released for $type {{ $($stream_types)* $crate::grpc_methods! {{ {methods} }} }}
}};"
    )
}

fn method(package: &Package<'_>, rpc: &MethodDescriptorProto) -> String {
    let mut input = released_type(rpc.input_type());
    if rpc.client_streaming() {
        input = format!("tonic::Streaming<{input}>");
    }
    let request = match (package.copies.contains(rpc.input_type()), rpc.client_streaming()) {
        (false, _) => "request",
        (true, false) => "request.map(Into::into)",
        (true, true) => "request.map($crate::compat::streams::convert_requests)",
    };

    let is_output_copied = package.copies.contains(rpc.output_type());
    let mut output = released_type(rpc.output_type());
    if rpc.server_streaming() {
        output = format!("<$type as Released>::{}Stream", rpc.name());
    }
    let response = match (is_output_copied, rpc.server_streaming()) {
        (false, _) => "response",
        (true, false) => "response.map(|it| it.into_released())",
        (true, true) => {
            "$crate::compat::streams::convert_responses(response, |it| it.into_released())"
        }
    };

    let name = rpc.name().to_snake_case();
    format!(
        "
        async fn {name}(service: &$type, request: tonic::Request<{input}>) -> tonic::Result<tonic::Response<{output}>> {{
            let response = Working::{name}(service, {request}).await?;
            Ok({response})
        }}"
    )
}

fn released_type(path: &str) -> String {
    let (_, name) = path.rsplit_once('.').expect("a qualified name");
    format!("released::{}", name.to_upper_camel_case())
}
