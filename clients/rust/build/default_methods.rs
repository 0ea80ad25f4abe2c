//! Gives default bodies to the service methods that release 0.3.0 added, so that implementations
//! written for 0.2.0 compile. `kvstore-net` uses this module for the REST traits too.
//!
//! tonic's `generate_default_stubs` is unsuitable, because it removes the associated stream types.

use std::error::Error;
use std::fs;
use std::path::Path;

/// The methods that 0.3.0 added to `KvService`.
pub(crate) const KV_SERVICE: &[&str] = &[
    "touch",
    "patch",
    "count",
    "grant_lease",
    "renew_leases",
    "revoke_lease",
    "get_lease",
    "list_leases",
];

/// Gives `body` to the `methods` of the first trait in the generated `file`.
pub(crate) fn add(file: &Path, methods: &[&str], body: &str) -> Result<(), Box<dyn Error>> {
    let mut code = fs::read_to_string(file)?;

    for method in methods {
        let (start, end) = find_declaration(&code, method)
            .ok_or_else(|| format!("{} declares no trait method {method}", file.display()))?;
        code.replace_range(end..=end, &format!(" {{ {body} }}"));
        code.insert_str(start, "#[allow(unused_variables)] ");
    }

    Ok(fs::write(file, code)?)
}

/// Returns the offsets of the first keyword and the final semicolon of a method's declaration.
fn find_declaration(code: &str, method: &str) -> Option<(usize, usize)> {
    let in_trait = code.find("pub trait ")?;
    // tonic formats its output, and rest_over_grpc separates all tokens with spaces.
    let forms = [format!("async fn {method}("), format!("fn {method} (")];
    let start = in_trait + forms.iter().find_map(|form| code[in_trait..].find(form))?;
    let end = start + code[start..].find([';', '{'])?;
    code[end..].starts_with(';').then_some((start, end))
}
