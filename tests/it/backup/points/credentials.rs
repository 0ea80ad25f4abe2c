//! Credentials that were revoked or disabled stay so after a restore.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use super::{Archived, cli, files, json_lines, warned};
use crate::support::cli::{Ended, program, run};
use crate::support::node::TestNode;
use crate::support::process::Program;

const ADMIN: &str = "security/admin";

/// A node with TLS, whose certificates are in `root`.
struct SecuredNode<'a> {
    node: Program,
    root: &'a Path,
}

impl<'a> SecuredNode<'a> {
    fn start(root: &'a Path, data: &str) -> Self {
        let data = format!("kvstore.storage.data-dir={data}");
        let settings = ["kvstore.node.id=n1", "kvstore.security.dir=security/n1", &data];
        Self { node: Program::start(root, &settings), root }
    }

    fn run(&self, credential: &str, line: &str) -> Ended {
        let mut command = program();
        command.current_dir(self.root).args(line.split(' '));
        command.env("KVSTORE_ENDPOINTS", self.node.grpc.replace("http:", "https:"));
        run(command.env("KVSTORE_SECURITY_DIR", credential), b"")
    }
}

#[test]
fn revoked_admin_certificate_reads_no_restored_key() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let root = directory.path();
    let create = || {
        warned(run(
            program().current_dir(root).args(["cert", "create", "n1=127.0.0.1", "--user=admin"]),
            b"",
        ))
    };
    create();
    fs::rename(root.join("security/admin"), root.join("stolen")).expect("renamed");
    create();

    let lost = SecuredNode::start(root, "lost");
    lost.run("stolen", "put secret 1").done();
    lost.run(ADMIN, "backup create target --name before").done();
    warned(lost.run(ADMIN, "cert revoke stolen/tls.crt"));
    lost.run(ADMIN, "backup create target").done();
    drop(lost);

    for (data, options) in [("plain", ""), ("older", " --name before"), ("live", " --all")] {
        let new = SecuredNode::start(root, data);
        new.run("stolen", "whoami").done();
        warned(new.run(ADMIN, &format!("backup restore target{options}")));

        assert_eq!(new.run(ADMIN, "get secret").done(), "1");
        let stolen = new.run("stolen", "get secret");
        assert!(stolen.code != 0 && stolen.out.is_empty(), "{data}: {}", stolen.err);
    }

    // Only the later backup has the revocation.
    let manifests = files(&root.join("target"), "json");
    let later = manifests.iter().find(|path| !path.ends_with("before.json")).expect("a manifest");
    fs::write(later, "corrupt").expect("written");

    // Buckets list whole seconds, so the two manifests may seem to have the same age.
    for path in &manifests {
        File::open(path).and_then(|file| file.set_modified(UNIX_EPOCH)).expect("dated");
    }
    let refused =
        SecuredNode::start(root, "unknown").run(ADMIN, "backup restore target --name before");
    assert!(refused.code == 2 && refused.err.contains("revocations"), "{}", refused.err);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_of_an_earlier_point_lack_the_credentials_that_were_revoked_later() {
    let archived = Archived::start().await;
    let source = &archived.node;
    cli(source, "user set ada --role reader").done();
    let token = cli(source, "token create ada").done();
    let before = archived.point().await;
    cli(source, &format!("token revoke {}", token.trim())).done();
    cli(source, "user disable ada").done();
    archived.point().await;

    let access = |node: &TestNode| {
        let users = json_lines(&cli(node, "user list -o json").done());
        let ada = users.iter().find(|user| user["name"] == "ada").expect("restored");
        (ada["disabled"] == true, json_lines(&cli(node, "token list -o json").done()).len())
    };
    let restored = TestNode::start().await;
    warned(archived.backup(&restored, "restore", &format!("--at {before} --with users")));
    assert_eq!(access(&restored), (true, 0));

    let only_users = format!("--at {before} --only users");
    warned(archived.backup(&restored, "restore", &format!("{only_users} --ignore-revocations")));
    assert_eq!(access(&restored), (false, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_neither_revives_nor_locks_out_the_last_admin() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let restore = format!("backup restore {}", directory.path().display());
    let source = TestNode::start().await;
    for line in ["put a 1", "user set ops --role admin", "user disable admin"] {
        warned(cli(&source, line));
    }
    cli(&source, &restore.replace("restore", "create")).done();

    let node = TestNode::start().await;
    assert!(cli(&node, &restore).failed(1).contains("--with users"));
    assert_eq!(cli(&node, "get a").code, 3, "the cluster is unchanged, and serves requests");

    // A restore of selected keys leaves the users of a cluster that is in use alone.
    cli(&node, "user set app --role reader").done();
    let users = cli(&node, "user list -o json").done();
    warned(cli(&node, &format!("{restore} --all")));
    assert_eq!(cli(&node, "user list -o json").done(), users);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secured_cluster_asks_if_later_revocations_are_unreadable() {
    let archived = Archived::start().await;
    let before = archived.point().await;
    archived.point().await;
    let Archived { mut node, directory } = archived;
    node.stop().await;

    let root = directory.path();
    let is_point = |path: &PathBuf| path.to_string_lossy().contains("points/index");
    let newest = files(root, "json").into_iter().rfind(is_point).expect("a point");
    let mut bytes = fs::read(&newest).expect("read");
    *bytes.last_mut().expect("it is not empty") ^= 1;
    fs::write(newest, bytes).expect("written");

    let create = ["cert", "create", "n1=127.0.0.1", "--user=admin"];
    warned(run(program().current_dir(root).args(create), b""));
    let new = SecuredNode::start(root, "new");
    let restore = format!("backup restore target --key-file key --at {before}");

    let refused = new.run(ADMIN, &restore);
    assert!(refused.code == 2 && refused.err.contains("revocations"), "{}", refused.err);
    assert_eq!(new.run(ADMIN, "get user/in-base").code, 3);

    warned(new.run(ADMIN, &format!("{restore} --yes")));
    assert_eq!(new.run(ADMIN, "get user/in-base").done(), "1");
}
