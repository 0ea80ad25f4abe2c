//! Generates the name of each request's method, which the call hook and pipelined calls need.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use protox::prost_reflect::prost_types::FileDescriptorSet;

/// Returns an implementation of `Method` for the request of each RPC that has a single request.
pub(crate) fn generate(files: &FileDescriptorSet) -> Result<String, std::fmt::Error> {
    let services = files.file.iter().flat_map(|file| &file.service);
    let names: BTreeMap<_, _> = services
        .flat_map(|service| &service.method)
        .filter(|method| !method.client_streaming())
        .map(|method| (method.input_type(), method.name()))
        .collect();

    let mut code = String::new();
    for (request, name) in names {
        let path = request.replace(".kvstore.admin.v1.", "admin::").replace(".kvstore.v1.", "v1::");
        writeln!(code, "impl Method for {path} {{ const NAME: &'static str = {name:?}; }}")?;
    }
    Ok(code)
}
