//! Tests certificates from other CAs, and the effect of a reload on open connections.

use kvstore_net::tls::{Authority, CA, connect_secured};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose as Usage, KeyPair};

use super::tests::{config, fill, node, now, open};
use super::*;

/// Writes a self-signed certificate for localhost that is valid for 24 hours, and its key.
fn write_certificate(directory: &Path, usages: &[Usage]) {
    let names = ["localhost", "127.0.0.1"].map(str::to_owned);
    let mut parameters = CertificateParams::new(names).expect("valid names");
    let begins = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(now().as_millis());
    (parameters.not_before, parameters.not_after) = (begins, begins + Duration::from_hours(24));
    parameters.extended_key_usages = usages.to_vec();
    let key = KeyPair::generate().expect("a key");
    let certificate = parameters.self_signed(&key).expect("signed");
    std::fs::write(directory.join(CERTIFICATE), certificate.pem()).expect("written");
    std::fs::write(directory.join(KEY), key.serialize_pem()).expect("written");
}

/// Reloads invalid files, and returns the error.
fn rejected(tls: &Tls) -> String {
    let before = tls.security.current().facts().clone();
    assert!(!tls.reload(now()) && tls.reload(now()));
    assert_eq!((tls.security.current().facts(), tls.gauges.reload_failed.get()), (&before, 1));
    tls.watched.lock().unfit.as_ref().expect("an error").to_string()
}

#[test]
fn daily_certificate_causes_no_warning_or_alarm_until_its_renewal_is_late() {
    let directory = tempfile::tempdir().expect("a directory");
    write_certificate(directory.path(), &[]);
    let why = open(directory.path()).err().expect("a TLS secret has no cluster secret");
    assert!(why.contains("cluster-secret: is missing") && why.contains("projected"), "{why}");
    std::fs::write(directory.path().join(SECRET), "a-secret-that-nobody-can-guess")
        .expect("written");
    std::fs::write(directory.path().join(CA), "").expect("written");
    let tls = open(directory.path()).expect("an empty ca.crt trusts no client certificate");
    let after = |hours| {
        let time = now().saturating_add(Duration::from_hours(hours));
        tls.report_expiry(time);
        let warned = tls.watched.lock().warned.get(CERTIFICATE).map(|notice| notice.urgency);
        (warned, tls.security.current().overdue(time).len())
    };
    assert_eq!([after(0), after(17)], [(None, 0); 2]);
    assert_eq!(after(21), (Some(Urgency::Warning), 1));
    assert_eq!(after(23), (Some(Urgency::Error), 1));
    assert_eq!(after(25), (Some(Urgency::Expired), 1));
}

#[test]
fn client_only_certificate_and_encrypted_key_are_rejected_with_the_cause() {
    let directory = tempfile::tempdir().expect("a directory");
    let directory = directory.path();
    fill(directory, &Authority::new(now()).expect("a CA"), &node("n1"), now());
    let tls = open(directory).expect("valid files");
    write_certificate(directory, &[Usage::ClientAuth]);
    for why in [rejected(&tls), open(directory).err().expect("no start")] {
        assert!(why.contains("tls.crt: lacks the extended key usage serverAuth"), "{why}");
    }
    write_certificate(directory, &[Usage::ServerAuth]);
    for (label, headers) in [
        ("ENCRYPTED PRIVATE KEY", ""),
        ("RSA PRIVATE KEY", "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\n"),
    ] {
        assert!(tls.reload(now()));
        assert_eq!(tls.gauges.reload_failed.get(), 0);
        let key = format!("-----BEGIN {label}-----\n{headers}AAAA\n-----END {label}-----\n");
        std::fs::write(directory.join(KEY), key).expect("written");
        let why = rejected(&tls);
        assert!(why.contains("tls.key: is encrypted"), "{why}");
        write_certificate(directory, &[Usage::ServerAuth]);
    }
}

/// Opens a node that requires certificates from its peers.
fn mutual(directory: &Path, authority: &Authority, trusted: &str) -> Arc<Tls> {
    let settings = config(directory, true, true);
    fill(directory, authority, &node(&settings.config.node.id), now());
    std::fs::write(directory.join(CA), trusted).expect("written");
    Tls::open(&settings, &Metrics::new()).expect("valid files").expect("a directory")
}

#[tokio::test]
async fn removing_a_ca_closes_peer_connections_in_both_directions() {
    let [old, new, third] = [(); 3].map(|()| Authority::new(now()).expect("a CA"));
    let both = format!("{}{}", old.certificate(), new.certificate());
    let directories = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let ours = mutual(directories[0].path(), &new, &both);
    let theirs = mutual(directories[1].path(), &old, &both);
    let connect = async |from: &Tls, to: &Tls| {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let endpoint = listener.local_addr().expect("bound").to_string().parse().expect("valid");
        let (watch, client) = (TrustWatch::new(&from.security), from.security.peer_client());
        let accept = async {
            let (stream, address) = listener.accept().await.expect("accepted");
            Box::pin(to.greet(stream, address, false)).await.expect("trusted").0
        };
        let (dialed, accepted) = tokio::join!(connect_secured(&endpoint, &client), accept);
        (Box::new(watch.guard(*dialed.expect("trusted"))), accepted)
    };
    let (mut outgoing, _accepted) = connect(&ours, &theirs).await;
    let (mut dialed, mut incoming) = connect(&theirs, &ours).await;
    let trust = |text: &str| std::fs::write(directories[0].path().join(CA), text).expect("written");

    trust(old.certificate());
    assert!(rejected(&ours).contains("is not signed by a CA in ca.crt"), "it would isolate us");
    trust(&format!("{both}{}", third.certificate()));
    assert!(ours.reload(now()));
    outgoing.write_all(b"a").await.expect("adding a CA closes nothing");
    dialed.write_all(b"b").await.expect("sent");
    assert_eq!(incoming.read_u8().await.expect("adding a CA closes nothing"), b'b');

    let idle = tokio::spawn(async move { incoming.read_u8().await });
    tokio::task::yield_now().await;
    trust(new.certificate());
    assert!(ours.reload(now()));
    let read = timeout(HANDSHAKE_MAX, idle).await.expect("the reader is woken").expect("no panic");
    for error in [read.expect_err("closed"), outgoing.write_all(b"c").await.expect_err("closed")] {
        assert!(error.to_string().contains("removed from ca.crt"), "{error}");
    }
}

#[test]
fn emptied_file_takes_effect_only_if_it_stays_empty() {
    let directory = tempfile::tempdir().expect("a directory");
    let authority = Authority::new(now()).expect("a CA");
    fill(directory.path(), &authority, &node("n1"), now());
    let tls = open(directory.path()).expect("valid files");
    let trust = |text: &str| std::fs::write(directory.path().join(CA), text).expect("written");
    let has_ca = || tls.security.current().ends().iter().any(|(file, _)| *file == CA);
    for _ in 0..2 {
        trust(authority.certificate());
        assert!(tls.reload(now()));
        trust("");
        assert!(!tls.reload(now()) && has_ca(), "a copy may have just begun");
    }
    assert!(tls.reload(now()) && !has_ca());
}
