//! Records the commit, time and toolchain of this build for `--version` and `/actuator/info`. A value
//! that is not available, as in a build outside git, is "unknown".
//!
//! The variables do not start with `KVSTORE_`, because `cargo run` passes them to the binary, which
//! would reject them as unknown settings.

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo:rerun-if-env-changed=SOURCE_DATE_EPOCH");
    let run = |program: &str, args: &[&str]| {
        Command::new(program)
            .args(args)
            .output()
            .ok()
            .filter(|output| output.status.success())
            .map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned())
            .filter(|text| !text.is_empty())
            .unwrap_or_else(|| "unknown".to_owned())
    };
    // HEAD changes on a checkout, and its reflog on every commit, reset and pull. Watching a path
    // that does not exist would rerun this script in every build.
    println!("cargo:rerun-if-changed=build.rs");
    for file in ["HEAD", "logs/HEAD"] {
        let path = run("git", &["rev-parse", "--git-path", file]);
        if Path::new(&path).exists() {
            println!("cargo:rerun-if-changed={path}");
        }
    }
    let rustc = env::var("RUSTC").unwrap_or_else(|_| "rustc".to_owned());
    let version = run(&rustc, &["--version"]);
    let date = |seconds: &str| run("date", &["-u", "-d", seconds, "+%Y-%m-%dT%H:%M:%SZ"]);
    let built =
        env::var("SOURCE_DATE_EPOCH").map_or_else(|_| date("now"), |s| date(&format!("@{s}")));
    for (name, value) in [
        ("BUILD_TIME", built),
        ("BUILD_GIT_BRANCH", run("git", &["rev-parse", "--abbrev-ref", "HEAD"])),
        ("BUILD_GIT_COMMIT", run("git", &["rev-parse", "--short", "HEAD"])),
        ("BUILD_GIT_TIME", run("git", &["log", "-1", "--format=%cI"])),
        ("BUILD_RUSTC", version.split(' ').nth(1).unwrap_or("unknown").to_owned()),
        ("BUILD_TARGET", env::var("TARGET").unwrap_or_else(|_| "unknown".to_owned())),
    ] {
        println!("cargo:rustc-env={name}={value}");
    }
}
