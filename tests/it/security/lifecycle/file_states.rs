//! Gives each security file of a node each state that operators produce, at a reload and at a start.
//! No state may admit an intruder.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::path::Path;

use kvstore_net::proto::v1::kv_service_client::KvServiceClient;
use kvstore_net::tls::{connect_secured, key_of, operator_proof};
use kvstore_net::{KeepAlive, open_over};
use rustix::process::Signal;

use super::pki::{Holder, admin, authority};
use super::site::{Site, await_log, endpoint, security_directory, with_token};
use crate::security::identities::{JWT_SETTINGS, Signer};
use crate::support::node::{WAIT_TIMEOUT, eventually, put};
use crate::support::process::Program;

const SECRET: &str = "0123456789abcdef0123456789abcdef";
const COMMENT: &str = "# the production cluster, do not change";

const FILES: [&str; 7] =
    ["ca.crt", "ca.crl", "tls.crt", "tls.key", "cluster-secret", "jwks.json", "jwks-ca.crt"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Missing,
    Empty,
    Unreadable,
    DanglingLink,
    HalfWritten,
    WithComments,
    CommentedOut,
    SavedByNotepad,
    SavedByPowerShell,
}

const STATES: [State; 9] = [
    State::Missing,
    State::Empty,
    State::Unreadable,
    State::DanglingLink,
    State::HalfWritten,
    State::WithComments,
    State::CommentedOut,
    State::SavedByNotepad,
    State::SavedByPowerShell,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// The files are loaded, and everybody keeps their access.
    Loaded,
    /// The files are loaded, and the credentials that depend on this file stop working.
    Revoked,
    /// A reload keeps the previous files, and a start fails. Both name the file.
    Rejected,
}

fn expected(file: &str, state: State) -> Outcome {
    match (file, state) {
        ("ca.crt" | "jwks.json", State::Missing | State::Empty) => Outcome::Revoked,
        // JSON has no comments.
        ("jwks.json", State::WithComments) => Outcome::Rejected,
        ("ca.crl", State::Missing) | (_, State::WithComments | State::SavedByNotepad) => {
            Outcome::Loaded
        }
        _ => Outcome::Rejected,
    }
}

impl State {
    /// Replaces the file atomically, so that a periodic reload sees no other state.
    fn apply(self, path: &Path) {
        let text = fs::read_to_string(path).expect("the file is intact");
        let staged = path.with_file_name("staged");
        let write = |content: &[u8]| fs::write(&staged, content);
        let for_windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));

        let staging = match self {
            Self::Missing => return fs::remove_file(path).expect("removed"),
            Self::Empty => write(b""),
            // File modes would not stop a test that runs as root.
            Self::Unreadable => symlink(".", &staged),
            Self::DanglingLink => symlink("gone", &staged),
            Self::HalfWritten => write(&text.as_bytes()[..text.len() / 2]),
            Self::WithComments => write(format!("{COMMENT}\n{text}\n{COMMENT}\n").as_bytes()),
            Self::CommentedOut => write(format!("#{}", text.replace('\n', "\n#")).as_bytes()),
            Self::SavedByNotepad => write(for_windows.as_bytes()),
            Self::SavedByPowerShell => {
                write(&for_windows.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>())
            }
        };
        staging.and_then(|()| fs::rename(staged, path)).expect("replaced");
    }
}

/// The credentials with which the test probes a node.
struct Credentials {
    valid: Holder,
    revoked: Holder,
    issuer: Signer,
}

impl Credentials {
    /// Starts a node that has every security file.
    fn start_node(settings: &[&str]) -> (Self, Site) {
        let ca = Holder::self_signed(authority("root"));
        let issued =
            Self { valid: ca.issue(admin()), revoked: ca.issue(admin()), issuer: Signer::new("1") };

        let directory = security_directory(&ca, "node1");
        for (file, text) in [
            ("cluster-secret", format!("{SECRET}\n")),
            ("ca.crl", ca.revoke(&[&issued.revoked], 3000)),
            ("jwks.json", issued.issuer.key_set()),
            ("jwks-ca.crt", ca.pem.clone()),
        ] {
            fs::write(directory.path().join(file), text).expect("written");
        }
        (issued, Site::try_start(ca, directory, settings).expect("the files are intact"))
    }

    async fn assert_access(&self, site: &Site, file: &str, outcome: Outcome, case: &str) {
        let foreign = Holder::self_signed(authority("root")).issue(admin());
        assert!(!site.accepts(&foreign).await, "{case}: a foreign certificate");
        assert!(!site.accepts(&self.revoked).await, "{case}: a revoked certificate");
        assert!(!site.accepts_config(&site.config(None)).await, "{case}: no credential");
        let forged = Signer::new("1").sign("root", "admin");
        assert!(!accepts_token(site, |_| forged).await, "{case}: a forged JWT");
        for guess in [COMMENT, "", "#", "\u{feff}", &SECRET[..SECRET.len() / 2]] {
            let proof = |channel| operator_proof(guess, &channel);
            assert!(!accepts_token(site, proof).await, "{case}: the secret {guess:?}");
        }

        let is_valid = |basis| outcome != Outcome::Revoked || file != basis;
        assert!(accepts_token(site, |channel| operator_proof(SECRET, &channel)).await, "{case}");
        assert_eq!(site.accepts(&self.valid).await, is_valid("ca.crt"), "{case}");
        if file != "jwks-ca.crt" {
            let jwt = self.issuer.sign("root", "admin");
            assert_eq!(accepts_token(site, |_| jwt).await, is_valid("jwks.json"), "{case}");
        }
    }
}

/// Tries a put with the token that `token` derives from the connection's channel binding.
async fn accepts_token(site: &Site, token: impl FnOnce([u8; 32]) -> String) -> bool {
    let endpoint = endpoint(&site.server.grpc);
    let stream = connect_secured(&endpoint, &site.config(None)).await.expect("a handshake");
    let token = token(key_of(&stream).expect("TLS 1.3"));

    let keep_alive = KeepAlive { interval: WAIT_TIMEOUT, timeout: WAIT_TIMEOUT, while_idle: false };
    let channel = open_over(&endpoint, keep_alive, stream).await.expect("HTTP/2");
    KvServiceClient::new(channel).put(with_token(&token, put("k", "1"))).await.is_ok()
}

async fn check(file: &str, state: State, settings: &[&str]) {
    let outcome = expected(file, state);
    let (credentials, site) = Credentials::start_node(settings);

    let case = format!("{file}, {state:?}, at a reload");
    state.apply(&site.directory.path().join(file));
    site.server.signal(Signal::HUP);
    let verdict = || {
        let log = site.server.log();
        let is_verdict =
            |line: &&str| line.contains("new files") || line.contains("previous files");
        log.lines().find(is_verdict).map(str::to_owned)
    };
    eventually(&case, async || verdict().is_some()).await;

    let verdict = verdict().expect("it is logged");
    let is_rejected = verdict.contains("previous files") && verdict.contains(file);
    assert_eq!(is_rejected, outcome == Outcome::Rejected, "{case}: {verdict}");
    credentials.assert_access(&site, file, outcome, &case).await;

    let case = format!("{file}, {state:?}, at a start");
    let must_fail = outcome == Outcome::Rejected || (file, state) == ("jwks.json", State::Missing);
    site.server.stop();
    match Site::try_start(site.ca, site.directory, settings) {
        Ok(site) => {
            credentials.assert_access(&site, file, outcome, &case).await;
            assert!(!must_fail, "{case}: the node has started");
        }
        Err(log) => assert!(must_fail && log.contains(file), "{case}: {log}"),
    }
}

#[test]
#[ignore = "long"]
fn no_state_of_a_security_file_widens_access() {
    // The node uses `jwks-ca.crt` only for a JWKS URL. This issuer never responds.
    let issuer = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = issuer.local_addr().expect("bound");
    let url = format!("kvstore.security.jwt.jwks-url=https://{address}/keys");

    // The files run in parallel, because each rejected reload waits for a second attempt.
    std::thread::scope(|scope| {
        for file in FILES {
            let mut settings = JWT_SETTINGS.to_vec();
            settings.extend((file == "jwks-ca.crt").then_some(&*url));
            scope.spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
                let runtime = runtime.expect("a runtime");
                for state in STATES {
                    runtime.block_on(Box::pin(check(file, state, &settings)));
                }
            });
        }
    });
}

#[tokio::test]
#[ignore = "long"]
async fn secret_file_without_tls_has_the_same_rules() {
    let cases = STATES.map(async |state| {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("secret");
        let start =
            || Program::try_start(directory.path(), &["kvstore.cluster.secret-file=secret"]);
        let is_usable = expected("cluster-secret", state) == Outcome::Loaded;

        // The second secret makes a successful reload visible in the log.
        fs::write(&path, format!("{SECRET}\n")).expect("written");
        let node = start().expect("the file is intact");
        if is_usable {
            fs::write(&path, format!("{SECRET}\n{SECRET}0\n")).expect("written");
        }
        state.apply(&path);
        let verdict = if is_usable { r#""accepted":2"# } else { "previous cluster secrets" };
        await_log(&node, &[verdict]).await;
        node.stop();

        // Without a security directory, a node does not remember that its secret was strong.
        match start() {
            Ok(node) if state == State::HalfWritten => await_log(&node, &["fewer than 22"]).await,
            Ok(node) => assert!(is_usable && !node.log().contains("a secret in"), "{state:?}"),
            Err(log) => assert!(!is_usable && log.contains("secret-file"), "{state:?}: {log}"),
        }
    });
    futures::future::join_all(cases).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn note_without_a_number_sign_is_no_secret_and_is_reported() {
    let (_, site) = Credentials::start_node(&[]);

    site.install("cluster-secret", format!("{SECRET}\nproduction\n")).await;
    assert!(!accepts_token(&site, |channel| operator_proof("production", &channel)).await);
    site.await_alarm("weak_secret", true).await;
    let report = String::from_utf8(site.cli(&["doctor"]).out).expect("text");
    assert!(report.contains("line 2 of cluster-secret is ignored"), "{report}");

    site.install("cluster-secret", format!("{SECRET}\n# production\n")).await;
    site.await_alarm("weak_secret", false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn saved_state_of_format_1_is_read() {
    let site = Site::start(&[]);
    site.server.stop();
    let path = |name| site.directory.path().join(name);
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/security-state-1");
    fs::copy(fixture, path("data/security.state")).expect("copied");

    // The fixture's CA is unknown, so its list stays only on a node that has no CA.
    fs::remove_file(path("ca.crt")).expect("removed");
    let site = Site::try_start(site.ca, site.directory, &[]).expect("the node starts");
    await_log(&site.server, &["the list of", "CN=fixture", "is missing from ca.crl"]).await;
}
