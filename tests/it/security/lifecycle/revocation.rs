//! Tests the revocation lists in `ca.crl`.

use std::process::Command;

use kvstore_net::tls::count_revocation_lists;
use rand::prelude::*;
use rcgen::{DnType, DnValue};
use rustix::process::Signal;
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject as _;

use super::pki::{Holder, admin, authority};
use super::site::{Site, await_log, can_write, reload};
use crate::support::process::Program;

/// Issues a certificate without extensions, and revokes it in lists of both versions. Before each of
/// those, an empty list lifts the revocation.
const OPENSSL: &str = r"
    printf '[ca]\ndefault_ca=own\n[own]\ndatabase=index\ndefault_md=sha256\ndefault_crl_days=9\n' >config
    ca='openssl ca -config config -cert ca.crt -keyfile ca.key'
    touch index
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=openssl -keyout ca.key -out ca.crt
    openssl req -new -key tls.key -subj /CN=old | openssl x509 -req -CA ca.crt -CAkey ca.key -set_serial 200 -out tls.crt
    issue() { year=$1; shift; $ca -gencrl -crl_lastupdate ${year}0101000000Z $*; }
    for year in 2001 2003 2005 2007 2009 2011; do issue $year -out none$year.pem; done
    $ca -revoke tls.crt
    issue 2002 -out version1.pem
    issue 2012 -out last.pem
    echo crlnumber=number >>config
    echo 01 >number
    issue 2004 | openssl crl -text -out version2.pem
    issue 2006 | openssl crl -outform DER -out version2.der
    issue 2008 | openssl crl -outform DER | openssl base64 -A -out version2.base64
    printf '[scope]\nissuingDistributionPoint=critical,@point\n[point]\nonlyuser=TRUE\n' >>config
    issue 2010 -crlexts scope -out users.pem
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_work_as_tools_and_editors_write_them() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut holder = Holder::self_signed(admin());
    holder.save(directory.path());
    let output = Command::new("sh").args(["-ec", OPENSSL]).current_dir(&directory).output();
    assert!(output.as_ref().is_ok_and(|it| it.status.success()), "{output:?}");
    let bytes = |name: &str| std::fs::read(directory.path().join(name)).expect("a file");
    let text = |name: &str| String::from_utf8(bytes(name)).expect("text");
    holder.pem = text("tls.crt");

    let site = Site::start(&[]);
    site.trust(&[&text("ca.crt")]).await;
    site.cli(&["user", "set", "old", "--role", "admin", "--certificate", "CN:old"]).done();
    let without_list = site.open(&site.server.grpc, &site.ca.issue(admin())).await;

    let edited = format!("\u{feff}{}\u{feff}{}", text("none2011.pem"), text("last.pem"))
        .replace('\n', "\r\n");
    let files = ["version1.pem", "version2.pem", "version2.der", "version2.base64", "users.pem"];
    let files = files.map(bytes).into_iter().chain([edited.into_bytes()]);
    for (file, year) in files.zip([2001, 2003, 2005, 2007, 2009, 2011]) {
        site.install("ca.crl", bytes(&format!("none{year}.pem"))).await;
        let channel = site.open(&site.server.grpc, &holder).await;
        assert!(can_write(&channel).await);

        site.install("ca.crl", file).await;
        assert!(!can_write(&channel).await);
        assert!(!site.accepts(&holder).await);
        assert!(can_write(&without_list).await);
    }
    await_log(&site.server, &["ca.crl revokes", "CN=old", "serial C8"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_list_lifts_no_revocation_and_raises_an_alarm_also_after_a_restart() {
    let mut site = Site::start(&[]);
    let [early, late] = [(); 2].map(|()| site.ca.issue(admin()));
    site.install("ca.crl", site.ca.list(&[&early, &late], 256, 2022, 3000)).await;

    // The number decides, and then the date.
    for (number, year) in [(255, 2023), (256, 2021), (256, 2022), (9, 2020)] {
        site.install("ca.crl", site.ca.list(&[&early], number, year, 3000)).await;
        assert!(!site.accepts(&late).await, "list {number} of {year}");
    }

    site = site.restart();
    assert!(!site.accepts(&late).await);
    await_log(&site.server, &["CN=root", "replaced in ca.crl by an older"]).await;
    site.await_alarm("crl_mismatch", true).await;

    site.install("ca.crl", site.ca.list(&[&early], 257, 2022, 3000)).await;
    assert!(site.accepts(&late).await && !site.accepts(&early).await);
    site.await_alarm("crl_mismatch", false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_cover_intermediates_and_apply_only_to_their_own_ca() {
    let site = Site::start(&[]);
    let middle = site.ca.issue(authority("middle"));
    let first = middle.issue_chain(admin());
    let second = middle.issue_chain(admin());

    site.install("ca.crl", middle.revoke(&[&first], 3000) + &middle.pem).await;
    assert!(!site.accepts(&first).await);
    assert!(site.accepts(&second).await);
    site.install("ca.crl", site.ca.revoke(&[&middle], 3000)).await;
    assert!(!site.accepts(&second).await);

    let lower = middle.issue(authority("lower"));
    let mut other = Holder::self_signed(authority("other"));
    site.trust(&[&lower.pem, &middle.pem, &other.pem]).await;
    assert!(!site.accepts(&middle.issue(admin())).await);
    assert!(!site.accepts(&lower.issue(admin())).await);
    let mut same_serial = admin();
    same_serial.serial_number.clone_from(&middle.parameters.serial_number);
    let third = other.issue(same_serial);
    assert!(site.accepts(&third).await);

    // cfssl encodes the name as a PrintableString, although the certificate has a UTF8String.
    let name = DnValue::PrintableString("other".try_into().expect("printable"));
    other.parameters.distinguished_name.push(DnType::CommonName, name);
    site.install("ca.crl", other.revoke(&[&third], 3000)).await;
    assert!(!site.accepts(&third).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn key_and_list_of_a_ca_change_in_either_order() {
    for is_list_first in [true, false] {
        let mut site = Site::start(&[]);
        let [old_key, new_key] = [(); 2].map(|()| Holder::self_signed(authority("clients")));
        let [first, second, valid] = [(); 3].map(|()| old_key.issue(admin()));
        site.trust(&[&old_key.pem]).await;
        site.install("ca.crl", old_key.revoke(&[&first], 3000)).await;

        let mut steps = [
            ("ca.crl", new_key.revoke(&[&first, &second], 3000)),
            ("ca.crt", [&*old_key.pem, &new_key.pem, &site.ca.pem].concat()),
        ];
        steps.rotate_left(usize::from(!is_list_first));
        for (step, (file, text)) in steps.into_iter().enumerate() {
            site.install(file, text).await;
            site = site.restart();

            let has_new_list = is_list_first || step == 1;
            assert!(!site.accepts(&first).await && site.accepts(&valid).await);
            assert_eq!(site.accepts(&second).await, !has_new_list);
            site.await_alarm("crl_mismatch", is_list_first && step == 0).await;
        }

        // The old key leaves before its list is renewed.
        site.install("ca.crl", old_key.revoke(&[&first, &second], 3000)).await;
        site.trust(&[&new_key.pem]).await;
        site = site.restart();
        assert!(site.accepts(&new_key.issue(admin())).await);
        site.await_alarm("crl_mismatch", true).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn only_a_list_of_the_ca_or_the_operator_lifts_a_revocation() {
    let mut site = Site::start(&[]);
    let holder = site.ca.issue(admin());
    site.install("ca.crl", site.ca.revoke(&[&holder], 3000)).await;

    for name in ["other", "root"] {
        site.install("ca.crl", Holder::self_signed(authority(name)).revoke(&[], 3000)).await;
        assert!(!site.accepts(&holder).await, "{name}");
    }
    let path = site.directory.path().join("ca.crl");
    reload(&site.server, || std::fs::remove_file(&path).expect("removed")).await;
    site.await_alarm("crl_mismatch", true).await;

    // The mirror replaces a corrupt state file.
    let state = site.directory.path().join("data/security.state");
    std::fs::write(&state, "corrupt").expect("written");
    site = site.restart();
    assert!(!site.accepts(&holder).await);

    site.install("ca.crl", site.ca.revoke(&[], 3000)).await;
    assert!(site.accepts(&holder).await);
    site.await_alarm("crl_mismatch", false).await;

    // Follow the manual to start without any list.
    site.install("ca.crl", site.ca.revoke(&[&holder], 3000)).await;
    site.server.stop();
    [path, state].iter().try_for_each(std::fs::remove_file).expect("removed");
    let site = Site::try_start(site.ca, site.directory, &[]).expect("the node starts");
    assert!(site.accepts(&holder).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn stale_list_still_applies_and_an_unusable_one_is_an_error() {
    let site = Site::start(&[]);
    let holder = site.ca.issue(admin());
    let list = site.ca.revoke(&[&holder], 2021);
    site.install("ca.crl", &list).await;
    site.await_alarm("stale_crl", true).await;
    assert!(site.accepts(&site.ca.issue(admin())).await);

    let mut forged =
        CertificateRevocationListDer::from_pem_slice(list.as_bytes()).expect("PEM").to_vec();
    *forged.last_mut().expect("a signature") ^= 1;
    for (file, cause) in [
        (Vec::new(), "is empty"),
        ((list.clone() + &list[..90]).into_bytes(), "is not a complete revocation list"),
        (forged, "invalid signature"),
    ] {
        site.write("ca.crl", file);
        site.server.signal(Signal::HUP);
        await_log(&site.server, &["ca.crl", cause]).await;
        assert!(!site.accepts(&holder).await, "{cause}");

        let started = Program::try_start(site.directory.path(), &["kvstore.security.dir=."]);
        assert!(started.err().expect("no start").contains(cause));
    }
    site.await_alarm("security_reload_failed", true).await;

    site.install("ca.crl", site.ca.revoke(&[], 3000)).await;
    assert!(site.accepts(&holder).await);
    site.await_alarm("security_reload_failed", false).await;
    site.await_alarm("stale_crl", false).await;
}

#[test]
fn damaged_file_never_loses_a_list_silently() {
    let ca = Holder::self_signed(authority("root"));
    let file = [ca.revoke(&[&ca], 3000), ca.revoke(&[], 3000), ca.pem].concat().into_bytes();
    assert_eq!(count_revocation_lists(&file), Ok(2));

    for seed in 0..2_000 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut damaged = file.clone();
        let start = random.random_range(0..file.len() - 8);
        damaged.splice(start..start + random.random_range(0..8), [random.random_range(0..128)]);
        let count = count_revocation_lists(&damaged);
        assert!(matches!(count, Ok(2) | Err(_)), "seed {seed}: {}", damaged.escape_ascii());
    }
}
