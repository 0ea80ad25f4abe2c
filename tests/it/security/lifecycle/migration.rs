//! Tests that a migration does not expose the keys of a source with authentication.

use super::site::Site;
use crate::harness::ports::free_port;
use crate::support::cli::{Ended, program, run};
use crate::support::process::Program;

#[test]
fn live_migration_from_a_source_with_authentication_needs_a_secured_target() {
    let source = Site::start(&[]);
    source.cli(&["put", "private", "1"]).done();
    source.write("password", source.token());
    let password = source.directory.path().join("password").display().to_string();
    let login = ["--from-user", "admin", "--from-password-file", &password];
    let migrate = |run: &dyn Fn(&[&str]) -> Ended, options: &[&str]| {
        run(&[&["etcd", "migrate", "--from", &source.etcd], &login[..], options].concat())
    };

    let directory = tempfile::tempdir().expect("a directory");
    let port = format!("kvstore.etcd.port={}", free_port());
    let open = Program::start(directory.path(), &["kvstore.etcd.enabled=true", &port]);
    let on_open = |arguments: &[&str]| {
        run(program().env("KVSTORE_ENDPOINTS", &open.grpc).args(arguments), b"")
    };
    let optional = Site::start(&["kvstore.security.required=false"]);
    let on_optional = |arguments: &[&str]| optional.cli(arguments);

    for target in [&on_open as &dyn Fn(&[&str]) -> Ended, &on_optional] {
        for action in ["--yes", "--dry-run"] {
            let error = migrate(target, &[action]).failed(1);
            assert!(error.contains("etcd requires authentication"), "{error}");
        }
        assert_eq!(target(&["count"]).done().trim(), "0", "the target is empty and serves");
    }

    let secured = Site::start(&[]);
    let migrated = migrate(&|arguments| secured.cli(arguments), &["--yes"]);
    assert_eq!(migrated.code, 0, "{}", migrated.err);
    let accepted = migrate(&on_open, &["--yes", "--skip-users"]);
    assert_eq!(accepted.code, 0, "{}", accepted.err);
}
