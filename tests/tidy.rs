//! Checks repository conventions that the compiler does not enforce.
//!
//! * Every source file starts with a `//!` comment that states its purpose.
//! * A module imports only modules of lower rank. The compiler enforces this between crates, and
//!   this test within each crate.
//! * The storage layer uses no async runtime, only the outer modules use gRPC, and only `net` opens
//!   connections.
//! * Only the listed modules access file contents without the encrypting file system.
//! * The Rust client depends on no other crate of the workspace.
//! * The `dist` profile optimises every package.
//! * The code in `docs/recipes.md` matches the clients' examples, which run in CI.
//! * Only one package has binaries, because `cargo install --git` searches the whole repository and
//!   needs a package name if it finds two.
//!
//! All findings are reported together, as `file:line: problem`.

use std::fs;
use std::path::{Path, PathBuf};

/// The sources of the crates whose top-level modules are layers.
const SOURCES: [&str; 6] = [
    "crates/storage/src",
    "internal/cli/src",
    "internal/core/src",
    "internal/db/src",
    "internal/net/src",
    "internal/server/src",
];

/// The sources of the crates that are one layer, which has the name of the crate's directory.
const SINGLE_MODULE_CRATES: [&str; 16] = [
    "crates/bench/src",
    "crates/json/src",
    "internal/admin/src",
    "internal/api/src",
    "internal/backup/src",
    "internal/cli-common/src",
    "internal/config/src",
    "internal/connections/src",
    "internal/encryption/src",
    "internal/etcd-snapshot/src",
    "internal/histogram/src",
    "internal/monitoring/src",
    "internal/peers/src",
    "internal/simulator/src",
    "internal/transfer/src",
    "tests/simulation/src",
];

/// Modules and their ranks (layer numbers). A module may import only modules of a lower rank.
/// `lib.rs` is exempt.
const RANKS: [(&str, u32); 41] = [
    ("etcd-snapshot", 0),
    ("histogram", 0),
    ("tasks", 0),
    ("test_mode", 0),
    ("util", 0),
    ("proto", 0),
    ("json", 0),
    ("operations", 0),
    ("types", 1),
    ("telemetry", 1),
    ("wal", 1),
    ("injected_bugs", 1),
    ("storage", 2),
    ("encryption", 3),
    ("fuzzing", 3),
    ("command", 3),
    ("cluster", 2),
    ("error", 3),
    ("config", 3),
    ("net", 3),
    ("access", 4),
    ("budget", 4),
    ("peers", 4),
    ("state_machine", 4),
    ("ticket", 4),
    ("raft", 5),
    ("node", 6),
    ("shard", 7),
    ("simulator", 7),
    ("router", 8),
    ("backup", 9),
    ("api", 10),
    ("admin", 11),
    ("connections", 11),
    ("monitoring", 12),
    ("server", 13),
    ("simulation", 13),
    ("bench", 14),
    ("cli-common", 15),
    ("transfer", 16),
    ("cli", 17),
];

/// Synchronous modules: they use no async runtime.
const SYNCHRONOUS: [&str; 7] = ["util", "json", "wal", "storage", "fuzzing", "command", "access"];

/// The only modules that may mention gRPC.
const KNOW_GRPC: [&str; 11] = [
    "proto",
    "api",
    "admin",
    "connections",
    "server",
    "simulation",
    "net",
    "peers",
    "bench",
    "transfer",
    "cli",
];

/// Source code fragments that indicate that a line opens a network connection.
const CONNECTS: [&str; 4] =
    ["TcpStream::connect", "Channel::from", "Endpoint::from_shared", "connect_lazy"];

/// Source code fragments that indicate that a line bypasses the encrypting file system.
const BYPASSES_ENCRYPTION: [&str; 6] = [
    "new(RealFileSystem)",
    "&RealFileSystem",
    "RealFileSystem.create(",
    "create_file(",
    "File::create(",
    "tempfile::tempfile",
];

/// The paths in `internal/` that may bypass it.
const MAY_BYPASS_ENCRYPTION: [&str; 12] = [
    // The encryption itself.
    "encryption/",
    "server/src/server/encryption",
    // Backup targets have their own encryption, and the released functions for copies take no key.
    "backup/src/target",
    "backup/src/copy",
    // These read `identity.json`, the cluster secret and `security.state`, or only list files.
    "connections/src/tls/saved_state.rs",
    "server/src/server/full_disk.rs",
    "server/src/server/etcd.rs",
    "server/src/server/secret_file.rs",
    // These write the user's own input or export, and logs.
    "transfer/src/batch/input.rs",
    "transfer/src/table/writer.rs",
    "cli/src/cli/dev.rs",
    "cli/src/cli/test_server.rs",
];

#[test]
fn sources_follow_the_conventions() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut findings = Vec::new();
    for source in SOURCES.into_iter().chain(SINGLE_MODULE_CRATES) {
        for path in rust_files(&root.join(source)) {
            let relative = path.strip_prefix(root).expect("it was found there");
            let text = fs::read_to_string(&path).expect("a source file is text");
            check(relative, &text, &mut findings);
        }
    }
    assert!(findings.is_empty(), "{} findings:\n{}", findings.len(), findings.join("\n"));
}

#[test]
fn convention_violations_are_detected() {
    let broken = |file: &str, text: &str| {
        let mut findings = Vec::new();
        check(Path::new(file), text, &mut findings);
        findings.len()
    };
    assert_eq!(
        broken("internal/db/src/shard/mod.rs", "//! A shard.\nuse crate::storage::Error;\n"),
        0
    );
    assert_eq!(broken("internal/db/src/shard/mod.rs", "use std::fmt;\n"), 1);
    assert_eq!(
        broken("internal/db/src/shard/mod.rs", "//! A shard.\nuse crate::router::Router;\n"),
        1
    );
    assert_eq!(
        broken("internal/db/src/shard/mod.rs", "//! A shard.\nfn f(r: crate::router::Router) {}\n"),
        1
    );
    assert_eq!(
        broken("internal/db/src/shard/mod.rs", "//! A shard.\nuse crate::{api, error};\n"),
        1
    );
    assert_eq!(
        broken("internal/db/src/router/mod.rs", "//! Routes.\nuse crate::backup::create;\n"),
        1
    );
    assert_eq!(
        broken("crates/storage/src/storage/mod.rs", "//! Engines.\nuse tokio::sync::Mutex;\n"),
        1
    );
    assert_eq!(
        broken("internal/db/src/shard/mod.rs", "//! A shard.\nfn f() -> tonic::Status {}\n"),
        1
    );
    assert_eq!(broken("internal/api/src/http.rs", "//! API.\nlet s = TcpStream::connect(a);\n"), 1);
    assert_eq!(broken("internal/db/src/lost/mod.rs", "//! Not in the table.\n"), 1);
    assert_eq!(broken("internal/db/src/shard/mod.rs", "//! A shard.\nf(&RealFileSystem);\n"), 1);
    let storage = |text: &str| broken("crates/storage/src/wal/mod.rs", text);
    assert_eq!(storage("//! A log.\nuse crate::util::time::Clock;\n"), 0);
    assert_eq!(storage("//! A log.\nuse crate::storage::Error;\n"), 1);
    assert_eq!(broken("internal/config/src/yaml.rs", "//! YAML.\nuse tonic::Status;\n"), 1);
}

/// Applications build the client without the server. Its modules have no ranks.
#[test]
fn rust_client_is_self_contained_and_documented() {
    let client = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/rust");
    let manifest = fs::read_to_string(client.join("Cargo.toml")).expect("a manifest");
    for line in manifest.lines() {
        let server_only = ["kvstore", "openraft", "rest_over_grpc", "x509-parser"];
        assert!(!server_only.iter().any(|name| line.starts_with(name)), "the client has {line}");
    }
    for path in rust_files(&client.join("src")) {
        let text = fs::read_to_string(&path).expect("a source file is text");
        assert!(text.starts_with("//!"), "{} does not open with //!", path.display());
    }
}

/// The Cargo profile `dist` inherits the lower per-package optimisation levels of the `release`
/// profile, so it must set each of them back to 3.
#[test]
fn dist_profile_optimises_every_package() {
    let manifest = include_str!("../Cargo.toml");
    let section = |name: &str| {
        let (_, rest) = manifest.split_once(name).expect("the profile exists");
        rest.split("\n[").next().unwrap_or_default()
    };
    let overrides = section("[profile.release]").lines().filter_map(|line| line.split_once(".opt"));
    let packages: Vec<_> = overrides.map(|(package, _)| package).collect();
    assert!(!packages.is_empty(), "the overrides have another form");
    for package in packages {
        let undone = format!("{package}.opt-level = 3");
        assert!(section("[profile.dist]").contains(&undone), "dist lacks {undone}");
    }
}

#[test]
fn install_from_git_finds_one_package_with_binaries() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut directories = vec![root.to_owned()];
    let mut packages = Vec::new();
    while let Some(directory) = directories.pop() {
        if has_programs(&directory) {
            packages.push(directory.strip_prefix(root).expect("it is below the root").to_owned());
        }
        // Skip the directories that cargo and git also skip.
        let skipped = |path: &PathBuf| {
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            name.starts_with('.') || ["target", "node_modules", "data"].contains(&name)
        };
        directories.extend(entries(&directory).into_iter().filter(|p| p.is_dir() && !skipped(p)));
    }
    // Exclude `fuzz`, because `fuzz/run` generates its manifest and git ignores that file.
    packages.retain(|package| package != Path::new("fuzz"));
    assert_eq!(packages, [Path::new("")]);
}

#[test]
fn recipes_show_what_the_examples_do() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = fs::read_to_string(root.join("docs/recipes.md")).expect("a page");
    for (language, examples) in [("python", "python"), ("go", "go"), ("js", "typescript")] {
        let mut directories = vec![root.join("clients").join(examples).join("examples")];
        let mut programs = Vec::new();
        while let Some(directory) = directories.pop() {
            let (below, files): (Vec<_>, Vec<_>) =
                entries(&directory).into_iter().partition(|path| path.is_dir());
            directories.extend(below);
            programs.extend(files.iter().filter_map(|file| fs::read_to_string(file).ok()));
        }
        let fence = format!("```{language}\n");
        let blocks: Vec<_> = page.split(&fence).skip(1).collect();
        assert!(blocks.len() >= 4, "each recipe is shown in {language}");
        for block in blocks {
            let (code, _) = block.split_once("```").expect("the block ends");
            assert!(
                programs.iter().any(|program| program.contains(code)),
                "no example has:\n{code}"
            );
        }
    }
}

/// True if the package at `directory` has a binary target.
fn has_programs(directory: &Path) -> bool {
    let Ok(manifest) = fs::read_to_string(directory.join("Cargo.toml")) else { return false };
    let found = ["src/main.rs", "src/bin"].iter().any(|path| directory.join(path).exists());
    manifest.contains("[[bin]]") || (found && !manifest.contains("autobins = false"))
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let mut entries: Vec<_> = fs::read_dir(directory)
        .expect("a directory that can be read")
        .map(|entry| entry.expect("a readable entry").path())
        .collect();
    entries.sort();
    entries
}

fn rust_files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in entries(directory) {
        if path.is_dir() {
            found.extend(rust_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
    found
}

fn rank(module: &str) -> Option<u32> {
    RANKS.iter().find(|(name, _)| *name == module).map(|(_, rank)| *rank)
}

fn check(file: &Path, text: &str, findings: &mut Vec<String>) {
    let mut find = |line: usize, what: String| {
        findings.push(format!("{}:{line}: {what}", file.display()));
    };
    if !text.starts_with("//!") {
        find(1, "does not open with //!".to_owned());
    }
    let has_layers = SOURCES.into_iter().any(|source| file.starts_with(source));
    let module = file.iter().nth(if has_layers { 3 } else { 1 });
    let module = module.and_then(|part| part.to_str()).expect("a relative path");
    let module = module.trim_end_matches(".rs");
    if module == "lib" {
        return;
    }
    let Some(own) = rank(module) else {
        find(1, format!("module {module} has no rank in tests/tidy.rs"));
        return;
    };
    let tests_start = text.lines().take_while(|line| *line != "mod tests {").count();
    for (number, line) in text.lines().enumerate().map(|(index, line)| (index + 1, line)) {
        let code = line.split("//").next().unwrap_or_default();
        for imported in imported_modules(code) {
            if has_layers && imported != module && rank(&imported).is_some_and(|rank| rank >= own) {
                find(number, format!("{module} imports {imported}, which is not below it"));
            }
        }
        if SYNCHRONOUS.contains(&module) && code.contains("tokio::") {
            find(number, format!("{module} is synchronous and mentions tokio"));
        }
        if !KNOW_GRPC.contains(&module) && code.contains("tonic::") {
            find(number, format!("{module} mentions tonic"));
        }
        if number <= tests_start && bypasses_encryption(file, code) {
            find(
                number,
                "bypasses encryption; use the node's or the scratch file system".to_owned(),
            );
        }
        if module != "net" && CONNECTS.iter().any(|connect| code.contains(connect)) {
            find(number, "opens a connection; only net does".to_owned());
        }
    }
}

/// Returns the modules that a line of code names after `crate::` or after the storage crate's name,
/// including those in a `{...}` list.
fn imported_modules(code: &str) -> Vec<String> {
    let word = |text: &str| {
        let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        text[..end.unwrap_or(text.len())].to_owned()
    };
    let mut found = Vec::new();
    let after = |path| code.match_indices(path).map(|(at, path)| &code[at + path.len()..]);
    for rest in after("crate::").chain(after("kvstore_storage::")) {
        if let Some(list) = rest.strip_prefix('{') {
            found.extend(list.split(',').map(|item| word(item.trim_start())));
        } else {
            found.push(word(rest));
        }
    }
    found
}

fn bypasses_encryption(file: &Path, code: &str) -> bool {
    let Some(path) = file.to_str().and_then(|path| path.strip_prefix("internal/")) else {
        return false;
    };
    let is_exempt =
        path.contains("tests") || MAY_BYPASS_ENCRYPTION.iter().any(|it| path.starts_with(it));
    !is_exempt && BYPASSES_ENCRYPTION.iter().any(|fragment| code.contains(fragment))
}
