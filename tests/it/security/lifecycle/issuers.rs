//! Tests CAs that are unfit to issue certificates.

use kvstore_net::tls::connect_secured;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyUsagePurpose, date_time_ymd};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::pki::{Holder, admin, authority, expiring};
use super::site::{Site, await_log, can_write, endpoint};
use crate::support::node::eventually;

fn flawed(change: fn(&mut CertificateParams)) -> Holder {
    let mut parameters = authority("flawed");
    change(&mut parameters);
    Holder::self_signed(parameters)
}

fn expired() -> Holder {
    flawed(|it| it.not_after = date_time_ymd(2020, 1, 1))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_cluster_rejects_unfit_issuers_and_logs_each_cause_once() {
    let site = Site::start(&[]);
    for (ca, cause) in [
        (expired(), "has expired"),
        (flawed(|it| it.not_before = date_time_ymd(3000, 1, 1)), "is not valid yet"),
        (flawed(|it| it.is_ca = IsCa::NoCa), "is not a CA"),
        (flawed(|it| it.is_ca = IsCa::ExplicitNoCa), "is not a CA"),
        (flawed(|it| it.key_usages = vec![KeyUsagePurpose::CrlSign]), "keyCertSign"),
    ] {
        site.trust(&[&ca.pem]).await;
        let holder = ca.issue(admin());
        for _ in 0..5 {
            assert!(!site.accepts(&holder).await, "{cause}");
        }
        await_log(&site.server, &["CN=admin", &holder.serial(), cause]).await;
        assert!(site.server.log().matches(&holder.serial()).count() < 3, "the log is rate-limited");
    }

    let limited = flawed(|it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)));
    let old = expired();
    let renewed = authority("flawed").self_signed(&old.key).expect("signed").pem();
    let pinned = Holder::self_signed(admin());
    site.trust(&[&limited.pem, &old.pem, &renewed, &pinned.pem]).await;
    assert!(!site.accepts(&limited.issue(authority("middle")).issue_chain(admin())).await);
    for holder in [limited.issue(admin()), old.issue(admin()), pinned] {
        assert!(site.accepts(&holder).await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfit_issuers_are_rejected_and_reported_by_default() {
    let site = Site::start(&[]);
    let mut unlisted = authority("middle");
    unlisted.key_usages = vec![KeyUsagePurpose::CrlSign];
    assert!(!site.accepts(&site.ca.issue(unlisted).issue_chain(admin())).await);

    let ca = flawed(|it| it.is_ca = IsCa::ExplicitNoCa);
    site.trust(&[&ca.pem]).await;
    assert!(!site.accepts(&ca.issue(admin())).await);
    site.await_alarm("unfit_issuer", true).await;

    let report = String::from_utf8(site.cli(&["doctor"]).out).expect("text");
    assert!(report.contains("are rejected") && report.contains("command's ca.crt"), "{report}");
}

#[test]
fn setting_cannot_accept_unfit_issuers() {
    let site = Site::start(&["kvstore.security.unfit-issuers=reject"]);
    site.server.stop();

    let lenient = ["kvstore.security.unfit-issuers=report"];
    let error = Site::try_start(site.ca, site.directory, &lenient).err().expect("no start");
    assert!(error.contains("unfit-issuers") && error.contains("reject"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn ca_that_expires_raises_an_alarm_first_and_then_loses_its_connections() {
    let site = Site::start(&[]);
    let ca = Holder::self_signed(expiring(authority("short"), 12));
    site.trust(&[&expired().pem, &ca.pem]).await;
    let holder = ca.issue(admin());
    let channel = site.open(&site.server.grpc, &holder).await;
    assert!(can_write(&channel).await);
    site.await_alarm("certificate_ends", true).await;

    eventually("the expiry", async || ca.has_expired()).await;
    assert!(!can_write(&channel).await);
    assert!(!site.accepts(&holder).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_client_that_is_already_writing_receives_the_alert() {
    let site = Site::start(&[]);
    let config = site.config(Some(&expired().issue(admin())));
    let mut stream = connect_secured(&endpoint(&site.server.grpc), &config).await.expect("TLS 1.3");

    // This exceeds the socket buffers, so the write fails unless the node keeps reading.
    stream.write_all(&vec![0; 8 << 20]).await.expect("the connection is not reset");
    let error = stream.read_u8().await.expect_err("an alert");
    assert!(error.to_string().contains("UnknownCA"), "{error}");
}
