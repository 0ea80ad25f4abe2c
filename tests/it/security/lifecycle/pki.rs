//! Issues certificates and revocation lists with arbitrary properties.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use kvstore_storage::util::time::{Clock as _, SystemClock};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer,
    KeyIdMethod, KeyPair, RevokedCertParams, SanType, date_time_ymd,
};

/// A certificate and its key.
pub(super) struct Holder {
    pub(super) pem: String,
    pub(super) key: KeyPair,
    pub(super) parameters: CertificateParams,
}

fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(SystemClock.now().as_millis())
}

fn named(name: &str) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.serial_number = Some((rand::random::<u64>() | 1 << 63).into());
    parameters
}

pub(super) fn authority(name: &str) -> CertificateParams {
    let mut parameters = named(name);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters
}

pub(super) fn admin() -> CertificateParams {
    let mut parameters = named("admin");
    parameters.subject_alt_names =
        vec![SanType::URI("kvstore:user:admin".try_into().expect("ASCII"))];
    parameters
}

pub(super) fn node(name: &str) -> CertificateParams {
    let mut parameters = named(name);
    parameters.subject_alt_names = vec![
        SanType::URI(format!("kvstore:node:{name}").try_into().expect("ASCII")),
        SanType::DnsName("localhost".try_into().expect("ASCII")),
        SanType::IpAddress([127, 0, 0, 1].into()),
    ];
    parameters
}

pub(super) fn expiring(mut parameters: CertificateParams, seconds: u64) -> CertificateParams {
    parameters.not_after = (now() + Duration::from_secs(seconds)).into();
    parameters
}

impl Holder {
    pub(super) fn self_signed(parameters: CertificateParams) -> Self {
        let key = KeyPair::generate().expect("a key");
        Self { pem: parameters.self_signed(&key).expect("signed").pem(), key, parameters }
    }

    pub(super) fn issue(&self, parameters: CertificateParams) -> Self {
        let key = KeyPair::generate().expect("a key");
        let signed = parameters.signed_by(&key, &Issuer::from_params(&self.parameters, &self.key));
        Self { pem: signed.expect("signed").pem(), key, parameters }
    }

    /// Like [`Self::issue`], and appends this intermediate to the new certificate.
    pub(super) fn issue_chain(&self, parameters: CertificateParams) -> Self {
        let issued = self.issue(parameters);
        Self { pem: issued.pem + &self.pem, ..issued }
    }

    /// Returns a list in PEM that revokes `holders`, and is due for an update in the year `until`.
    /// Each list has a higher number than the previous ones.
    pub(super) fn revoke(&self, holders: &[&Self], until: i32) -> String {
        static NUMBER: AtomicU64 = AtomicU64::new(1);
        self.list(holders, NUMBER.fetch_add(1, Ordering::Relaxed), 2020, until)
    }

    /// Like [`Self::revoke`], for a list with a given number that was issued in the year `from`.
    pub(super) fn list(&self, holders: &[&Self], number: u64, from: i32, until: i32) -> String {
        let entry = |holder: &&Self| RevokedCertParams {
            serial_number: holder.parameters.serial_number.clone().expect("a serial number"),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(from, 1, 1),
            next_update: date_time_ymd(until, 1, 1),
            crl_number: number.into(),
            issuing_distribution_point: None,
            revoked_certs: holders.iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let signed = list.signed_by(&Issuer::from_params(&self.parameters, &self.key));
        signed.expect("signed").pem().expect("PEM")
    }

    /// Returns the serial number as openssl prints it.
    pub(super) fn serial(&self) -> String {
        let serial = self.parameters.serial_number.as_ref().expect("a serial number");
        serial.to_string().replace(':', "").to_uppercase()
    }

    pub(super) fn has_expired(&self) -> bool {
        self.parameters.not_after <= now()
    }

    pub(super) fn save(&self, directory: &Path) {
        std::fs::write(directory.join("tls.crt"), &self.pem).expect("written");
        std::fs::write(directory.join("tls.key"), self.key.serialize_pem()).expect("written");
    }
}
