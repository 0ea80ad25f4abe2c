//! Tests certificate reloading and TLS detection over loopback sockets.

use std::path::Path;

use kvstore_net::tls::{Authority, CA, Subject};
use tokio::net::TcpListener;
use tokio::time::Instant;

use super::*;

pub(super) fn now() -> Timestamp {
    SystemClock.now()
}

/// Returns an issue time for certificates that have already expired.
pub(super) fn long_ago() -> Timestamp {
    Timestamp::from_millis(now().as_millis() - 900 * 24 * 60 * 60 * 1_000)
}

/// Writes a security directory whose certificate for `subject` was issued at `time`.
pub(super) fn fill(directory: &Path, authority: &Authority, subject: &Subject, time: Timestamp) {
    let issued = authority.issue(subject, time).expect("a certificate");
    for (name, text) in [
        (CA, authority.certificate()),
        (KEY, &issued.key),
        (CERTIFICATE, &issued.certificate),
        (SECRET, "a-secret-that-nobody-can-guess\n"),
    ] {
        std::fs::write(directory.join(name), text).expect("written");
    }
}

pub(super) fn node(name: &str) -> Subject {
    Subject::Node(name.to_owned(), Vec::new())
}

pub(super) fn config(directory: &Path, required: bool, peer_certificates: bool) -> NodeSettings {
    let mut config = kvstore_config::Config::default();
    config.security.dir = Some(directory.to_owned());
    config.security.required = required;
    config.security.peer_certificates = peer_certificates;
    NodeSettings { config, ..NodeSettings::default() }
}

pub(super) fn open(directory: &Path) -> Result<Arc<Tls>, String> {
    let opened = Tls::open(&config(directory, true, false), &Metrics::new());
    opened.map(|tls| tls.expect("there is a directory"))
}

#[test]
fn reload_installs_valid_files_and_rejects_invalid_ones() {
    let place = tempfile::tempdir().expect("a directory");
    let directory = place.path();
    let authority = Authority::new(now()).expect("a CA");
    fill(directory, &authority, &node("n1"), now());
    let tls = open(directory).expect("it fits");
    let served = || tls.security.current().facts().names.clone();
    let failed = || tls.gauges.reload_failed.get();
    let first = served();
    let secrets = Arc::new(Mutex::new(Vec::new()));
    let collected = Arc::clone(&secrets);
    tls.security.listen(move |files| collected.lock().extend(files.secrets().to_vec()));
    assert!(tls.reload(now()), "nothing has changed");

    // Write a mismatched key, as happens briefly while files are being copied.
    let other = authority.issue(&node("n2"), now()).expect("a certificate");
    std::fs::write(directory.join(KEY), &other.key).expect("written");
    assert!(!tls.reload(now()), "the reload is retried soon");
    assert_eq!((served(), failed()), (first.clone(), 0));
    assert!(tls.reload(now()));
    assert_eq!((served(), failed()), (first, 1), "it was wrong twice");
    std::fs::write(directory.join(CERTIFICATE), &other.certificate).expect("written");
    assert!(tls.reload(now()));
    assert_eq!(failed(), 0);
    assert!(served().contains(&"URI:kvstore:node:n2".to_owned()));

    let second = served();
    fill(directory, &authority, &node("n3"), long_ago());
    assert!(!tls.reload(now()) && tls.reload(now()));
    assert_eq!((served(), failed()), (second.clone(), 1), "the certificate has expired");
    std::fs::remove_file(directory.join(SECRET)).expect("it was there");
    assert!(!tls.reload(now()) && tls.reload(now()), "a different error is retried too");
    assert_eq!((served(), failed()), (second, 1));
    fill(directory, &authority, &node("n4"), now());
    assert!(tls.reload(now()));
    assert_eq!(failed(), 0);
    assert_eq!(secrets.lock().len(), 3, "once at registration and once per reload");
}

#[test]
fn node_starts_with_an_expired_certificate_but_not_a_missing_one() {
    let place = tempfile::tempdir().expect("a directory");
    let directory = place.path();
    let authority = Authority::new(long_ago()).expect("a CA");
    fill(directory, &authority, &node("n1"), long_ago());
    let tls = open(directory).expect("a node starts with an expired certificate");
    let end = tls.gauges.ends.with_label_values(&[CERTIFICATE]).get();
    assert!(end > 0 && u64::try_from(end).expect("positive") < now().as_millis() / 1_000);

    fill(directory, &authority, &Subject::User("ada".to_owned()), now());
    let why = open(directory).err().expect("no node");
    assert!(why.contains("tls.crt: is the certificate of user ada"), "{why}");
    std::fs::remove_file(directory.join(KEY)).expect("it was there");
    let why = open(directory).err().expect("no key");
    assert!(why.contains("tls.key: is missing beside tls.crt"), "{why}");
    let why = open(&directory.join("absent")).err().expect("no directory");
    assert!(why.starts_with("kvstore.security.dir: ") && why.contains("No such file"), "{why}");
}

/// Both ends of a connection.
async fn pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    let address = address.parse().expect("an address");
    let (ours, theirs) = tokio::join!(kvstore_net::connect(&address), listener.accept());
    (ours.expect("connected"), theirs.expect("accepted").0)
}

#[tokio::test]
async fn remote_plaintext_client_gets_a_tls_required_error() {
    let place = tempfile::tempdir().expect("a directory");
    fill(place.path(), &Authority::new(now()).expect("a CA"), &node("n1"), now());
    let tls = open(place.path()).expect("it fits");
    let elsewhere: SocketAddr = ([10, 0, 0, 9], 5_000).into();
    for said in ["GET / HTTP/1.1\r\nhost: a\r\n\r\n", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"] {
        let (mut ours, theirs) = pair().await;
        ours.write_all(said.as_bytes()).await.expect("sent");
        let mut answer = Vec::new();
        let read = async {
            ours.read_to_end(&mut answer).await.expect("it ends in order");
            drop(ours);
        };
        let (greeted, ()) = tokio::join!(tls.greet(theirs, elsewhere, true), read);
        assert!(greeted.is_none());
        let answer = String::from_utf8_lossy(&answer);
        assert!(answer.contains("this port speaks TLS; begin with https://"), "{answer}");

        let (mut ours, theirs) = pair().await;
        ours.write_all(said.as_bytes()).await.expect("sent");
        let here = theirs.peer_addr().expect("connected");
        let (_, arrived) = tls.greet(theirs, here, true).await.expect("this machine");
        assert!(arrived.connection.is_guarded && arrived.connection.channel.is_none());
        assert!(matches!(arrived.kind, Kind::Caller));
    }
}

#[tokio::test(start_paused = true)]
async fn silent_handshake_ends_after_ten_seconds() {
    let place = tempfile::tempdir().expect("a directory");
    fill(place.path(), &Authority::new(now()).expect("a CA"), &node("n1"), now());
    let tls = open(place.path()).expect("it fits");
    for said in [&b""[..], &[TLS_HANDSHAKE, 3, 1]] {
        let (mut ours, theirs) = pair().await;
        ours.write_all(said).await.expect("sent");
        let begun = Instant::now();
        let here = theirs.peer_addr().expect("connected");
        assert!(tls.greet(theirs, here, true).await.is_none());
        assert_eq!(begun.elapsed().as_secs(), 10, "{said:?}");
    }
}
