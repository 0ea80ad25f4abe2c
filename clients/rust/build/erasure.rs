//! Makes the generated unary RPCs share one instance of tonic's generic code; see `src/proto/unary.rs`.

use std::path::Path;
use std::{fs, io};

/// The most frequent RPCs keep their own instances, because erasure adds up to four allocations to a call.
const SPECIALIZED: [&str; 3] = ["KvService/Get\"", "KvService/Put\"", "KV/Range\""];

const CODEC: &str = "let codec = crate::proto::codec::PublicCodec::default();";
const CLIENT_CALL: &str = "self.inner.unary(req, path, codec)";
const SERVER_CALL: &str = "grpc.unary(method, req)";

/// Rewrites the clients and servers in a generated `file`, if they use the public codec.
pub(crate) fn erase_unary_rpcs(file: &Path) -> io::Result<()> {
    let code = fs::read_to_string(file)?;

    // Each RPC creates its codec once, so the text after a codec has the call of exactly one RPC.
    let parts: Vec<_> = code.split(CODEC).collect();
    let is_specialized = |text: &str| SPECIALIZED.iter().any(|path| text.contains(path));
    let mut rewritten = parts[0].to_owned();
    for [before, after] in parts.array_windows() {
        if after.split_once(CLIENT_CALL).is_some_and(|(setup, _)| !is_specialized(setup)) {
            let call = "crate::proto::unary::call(&mut self.inner, req, path)";
            rewritten += &after.replace(CLIENT_CALL, call);
        } else if after.contains(SERVER_CALL) && !is_specialized(before) {
            rewritten += "let (codec, method) = crate::proto::unary::erase(method);";
            rewritten += after;
        } else {
            rewritten += CODEC;
            rewritten += after;
        }
    }

    let has_stubs = code.contains("PublicCodec");
    assert_eq!(rewritten != code, has_stubs, "tonic's generated code has changed its form");
    fs::write(file, rewritten)
}
