//! Checks repository conventions that the compiler does not enforce.
//!
//! * Every source file starts with a `//!` comment that states its purpose.
//! * A module imports only modules of lower layers. The compiler enforces this between crates, and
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

/// The crates whose top-level modules are layers, each with its layers from the lowest to the highest.
/// A module may import only the modules of lower layers.
const LAYERS: [(&str, &[&[&str]]); 3] = [
    ("storage", &[&["util"], &["wal"], &["engine"], &["fuzzing"], &["benches"]]),
    (
        "core",
        &[
            &["operations", "text"],
            &["types", "telemetry"],
            &["cluster"],
            &["command", "error"],
            &["access", "ticket"],
        ],
    ),
    (
        "db",
        &[
            &["tasks", "test_mode"],
            &["injected_bugs"],
            &["budget", "state_machine"],
            &["raft"],
            &["node"],
            &["shard"],
            &["router"],
        ],
    ),
];

/// The paths in `src/` that use no async runtime.
const SYNCHRONOUS: [&str; 4] = ["json/", "storage/", "core/command", "core/access"];

/// The only paths in `src/` that may mention gRPC.
const KNOW_GRPC: [&str; 6] = ["api/", "bench/", "cli/", "net/", "server/", "tools/"];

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

/// The paths in `src/` that may bypass it.
const MAY_BYPASS_ENCRYPTION: [&str; 15] = [
    // The file systems and the encryption themselves.
    "storage/",
    "encryption/",
    "server/encryption",
    // Backup targets have their own encryption, and a node copy takes the files as they are.
    "backup/target",
    "backup/copy",
    // These read `identity.json`, the cluster secret and `security.state`, or only list files.
    "api/connections/tls/saved_state.rs",
    "server/full_disk.rs",
    "server/etcd.rs",
    "server/migration.rs",
    "server/secret_file.rs",
    // These write the user's own input or export, and logs.
    "bench/",
    "tools/batch/input.rs",
    "tools/table/writer.rs",
    "cli/dev.rs",
    "cli/test_server.rs",
];

#[test]
fn sources_follow_the_conventions() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut findings = Vec::new();
    for source in ["src", "tests/simulation", "tests/simulator"] {
        for path in rust_files(&root.join(source)) {
            let relative = path.strip_prefix(root).expect("it was found there");
            let text = fs::read_to_string(&path).expect("a source file is text");
            check(relative.to_str().expect("a UTF-8 path"), &text, &mut findings);
        }
    }
    assert!(findings.is_empty(), "{} findings:\n{}", findings.len(), findings.join("\n"));
}

#[test]
fn convention_violations_are_detected() {
    let broken = |file: &str, text: &str| {
        let mut findings = Vec::new();
        check(file, text, &mut findings);
        findings.len()
    };
    assert_eq!(broken("src/db/shard/mod.rs", "//! A shard.\nuse crate::raft::Replica;\n"), 0);
    assert_eq!(broken("src/db/shard/mod.rs", "use std::fmt;\n"), 1);
    assert_eq!(broken("src/db/shard/mod.rs", "//! A shard.\nuse crate::router::Router;\n"), 1);
    assert_eq!(
        broken("src/db/shard/mod.rs", "//! A shard.\nfn f(r: crate::router::Router) {}\n"),
        1
    );
    assert_eq!(broken("src/db/shard/mod.rs", "//! A shard.\nuse crate::{raft, router};\n"), 1);
    assert_eq!(broken("src/db/raft/mod.rs", "//! Raft.\nuse crate::node::Node;\n"), 1);
    assert_eq!(broken("src/storage/engine/mod.rs", "//! Engines.\nuse tokio::sync::Mutex;\n"), 1);
    assert_eq!(broken("src/db/shard/mod.rs", "//! A shard.\nfn f() -> tonic::Status {}\n"), 1);
    assert_eq!(broken("src/api/http.rs", "//! API.\nlet s = TcpStream::connect(a);\n"), 1);
    assert_eq!(broken("src/db/lost/mod.rs", "//! Not in the table.\n"), 1);
    assert_eq!(broken("src/db/shard/mod.rs", "//! A shard.\nf(&RealFileSystem);\n"), 1);
    let storage = |text: &str| broken("src/storage/wal/mod.rs", text);
    assert_eq!(storage("//! A log.\nuse crate::util::time::Clock;\n"), 0);
    assert_eq!(storage("//! A log.\nuse crate::engine::Error;\n"), 1);
    assert_eq!(broken("src/config/yaml.rs", "//! YAML.\nuse tonic::Status;\n"), 1);
}

/// Applications build the client without the server.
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

fn check(file: &str, text: &str, findings: &mut Vec<String>) {
    let mut find = |line: usize, what: &str| findings.push(format!("{file}:{line}: {what}"));
    if !text.starts_with("//!") {
        find(1, "does not open with //!");
    }

    let path = file.strip_prefix("src/");
    let is_in =
        |paths: &[&str]| path.is_some_and(|path| paths.iter().any(|it| path.starts_with(it)));
    let mut parts = path.unwrap_or_default().trim_end_matches(".rs").split('/');
    let (package, module) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let layers = LAYERS.iter().find(|(name, _)| *name == package && module != "lib");
    let rank = |name: &str| layers?.1.iter().position(|layer| layer.contains(&name));
    if layers.is_some() && rank(module).is_none() {
        find(1, &format!("module {module} has no layer in tests/tidy.rs"));
        return;
    }

    let may_bypass = path.is_none() || file.contains("tests") || is_in(&MAY_BYPASS_ENCRYPTION);
    let may_connect = is_in(&["net/"]) && !is_in(&["net/peers/"]);
    let tests_start = text.lines().take_while(|line| *line != "mod tests {").count();
    for (number, line) in (1..).zip(text.lines()) {
        let code = line.split("//").next().unwrap_or_default();
        let mentions = |fragments: &[&str]| fragments.iter().any(|it| code.contains(it));

        for imported in imported_modules(code) {
            if imported != module && rank(&imported).is_some_and(|it| Some(it) >= rank(module)) {
                find(number, &format!("{module} imports {imported}, which is not below it"));
            }
        }
        if is_in(&SYNCHRONOUS) && mentions(&["tokio::"]) {
            find(number, "is synchronous and mentions tokio");
        }
        if path.is_some() && !is_in(&KNOW_GRPC) && mentions(&["tonic::"]) {
            find(number, "mentions tonic");
        }
        if !may_bypass && number <= tests_start && mentions(&BYPASSES_ENCRYPTION) {
            find(number, "bypasses encryption; use the node's or the scratch file system");
        }
        if !may_connect && mentions(&CONNECTS) {
            find(number, "opens a connection; only net does");
        }
    }
}

/// Returns the modules that a line of code names after `crate::`, including those in a `{...}` list.
fn imported_modules(code: &str) -> Vec<String> {
    let word = |text: &str| {
        let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        text[..end.unwrap_or(text.len())].to_owned()
    };
    let mut found = Vec::new();
    let after = |path| code.match_indices(path).map(|(at, path)| &code[at + path.len()..]);
    for rest in after("crate::") {
        if let Some(list) = rest.strip_prefix('{') {
            found.extend(list.split(',').map(|item| word(item.trim_start())));
        } else {
            found.push(word(rest));
        }
    }
    found
}
