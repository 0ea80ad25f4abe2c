//! Fuzz targets for the security-related parsers: the access document, credentials, certificates,
//! JWTs and JWT issuer keys. Compiled only for the fuzzers (`fuzz/`) and for the tests here, which
//! run the seed corpus.
//!
//! Each target accepts arbitrary bytes, and checks that the parser does not panic and that only a
//! valid credential authenticates.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, HeaderValue, header};
use kvstore_core::access::{
    ADMIN, Access, Connection, Document, Issuer, IssuerKeys, LastToken, Permission, Secrets, Token,
    TokenHash, allow, make_proof,
};
use kvstore_net::tls::{
    ClusterSecrets, InheritedSecurity, common_name, count_revocation_lists, describe_certificate,
    facts, is_version1, read_password,
};
use kvstore_storage::util::time::{Clock as _, SystemClock};
use rustls::pki_types::CertificateDer;

pub use super::etcd::gateway::fuzzing::etcd_gateway;
pub use super::etcd::txn_limits::etcd_txn;
use super::middleware::auth::secret;
pub use super::rest::fuzzing::rest_diagnosis;

/// A fuzz target.
pub type Target = fn(&[u8]);

/// The security targets by name, as in `fuzz/`.
pub const TARGETS: [(&str, Target); 5] = [
    ("access_document", access_document),
    ("certificate", certificate),
    ("credential", credential),
    ("issuer_keys", issuer_keys),
    ("jwt", jwt),
];

/// Fuzzes the parser of the access document, which holds users, roles and tokens.
pub fn access_document(data: &[u8]) {
    let Ok(document) = Document::from_json(data) else { return };
    let _ = Document::from_backup(data);
    let again = Document::from_json(document.to_json().as_bytes());
    assert_eq!(again.as_ref(), Ok(&document), "the document round-trips");
    let access = Access::default();
    access.follow(Some(&document));
    let nobody = access.identify(&CONNECTION, None, SystemClock.now()).expect("it is anonymous");
    let is_admin = allow(&nobody, Permission::Admin).is_ok();
    assert!(
        !is_admin || document.users.contains_key("anonymous"),
        "the anonymous user has admin permission although no role grants it"
    );
}

/// Fuzzes the parsers of certificates, revocation lists and the saved security state.
pub fn certificate(data: &[u8]) {
    let certificate = CertificateDer::from(data);
    assert!(common_name(&certificate).is_none_or(|name| name.len() < data.len()));
    let is_version1 = is_version1(&certificate);
    assert!(!describe_certificate(&certificate).contains(char::is_control), "safe to log");
    assert_ne!(count_revocation_lists(data), Ok(0), "a file without a list is an error");
    if let Some(saved) = InheritedSecurity::decode(data).map(|state| state.encode()) {
        assert_eq!(InheritedSecurity::decode(&saved).map(|state| state.encode()), Some(saved));
    }

    let Ok(facts) = facts(&certificate) else { return };
    assert!(!is_version1 || facts.names.is_empty(), "version 1 has no extensions");
    assert!(facts.made() >= facts.begins);
    let id = super::certificate_id(&certificate).expect("a readable certificate has an id");
    assert_eq!(id.to_string().parse(), Ok(id));
    assert!(facts.names.iter().all(|name| name.contains(':')));
}

/// Fuzzes the files with secrets, and the `authorization` header on a node with one token and one
/// secret.
pub fn credential(data: &[u8]) {
    let secrets = ClusterSecrets::parse(data, &[]).ok().flatten();
    for secret in secrets.iter().flat_map(|it| &it.accepted) {
        let has_decoration = secret.contains(['\n', '\u{feff}']) || secret.contains(" #");
        assert!(!secret.is_empty() && !secret.starts_with('#') && !has_decoration, "{secret:?}");
    }
    assert!(!read_password(data).is_ok_and(|password| password.starts_with("# ")));

    let Ok(value) = HeaderValue::from_bytes(data) else { return };
    let headers = HeaderMap::from_iter([(header::AUTHORIZATION, value)]);
    let shown = secret(&headers).expect("there is a header");
    let found = ACCESS.identify(&CONNECTION, Some(&shown), SystemClock.now());
    let is_right = *shown == *TOKEN || *shown == *PROOF;
    assert_eq!(found.is_ok(), is_right, "{shown:?}");
    let decoded = data.split(|byte| *byte == b' ').filter_map(|word| STANDARD.decode(word).ok());
    let has =
        |text: &[u8], word: &str| text.windows(word.len()).any(|part| part == word.as_bytes());
    let mut texts = decoded.chain([data.to_vec()]);
    assert!(!is_right || texts.any(|text| has(&text, &TOKEN) || has(&text, &PROOF)));
}

/// Fuzzes a JWT issuer's key set. A fixed JWT must be accepted only if the set has its signing key.
pub fn issuer_keys(data: &[u8]) {
    let Some(access) = trusting(data) else { return };
    let found = access.identify(&CONNECTION, Some(JWT), SystemClock.now());
    let has_key = data.windows(KEY.len()).any(|part| part == KEY.as_bytes());
    assert!(
        has_key || data.contains(&b'\\') || found.is_err(),
        "accepted a token without its signing key"
    );
}

/// Fuzzes JWT validation, on a node that trusts one issuer.
pub fn jwt(data: &[u8]) {
    static ISSUED: LazyLock<Access> =
        LazyLock::new(|| trusting(ISSUER_KEYS.as_bytes()).expect("a key"));
    let Ok(token) = std::str::from_utf8(data) else { return };
    let found = ISSUED.identify(&CONNECTION, Some(token), SystemClock.now());
    assert_eq!(found.is_ok(), token == JWT, "{token:?}");
}

/// Returns an `Access` that accepts JWTs signed by one of `keys`.
fn trusting(keys: &[u8]) -> Option<Access> {
    let [name, audience, roles_claim] = ["i", "a", "roles"].map(str::to_owned);
    let keys = IssuerKeys::new(Issuer { name, audience, roles_claim }, keys).ok()?;
    let access = Access::default();
    access.follow(Some(&Document::default()));
    access.trust_issuer(keys);
    Some(access)
}

/// A JWT that is valid for thousands of years. Its private key was discarded.
const JWT: &str = "eyJhbGciOiJFZERTQSIsImtpZCI6ImEifQ.\
    eyJpc3MiOiJpIiwiYXVkIjoiYSIsInN1YiI6ImFkYSIsImV4cCI6OTk5OTk5OTk5OTksInJvbGVzIjpbInJlYWRlciJdfQ.\
    g3RXsPBpTrtl8hkP_yjr066vGepBFuDgiVcZsBacgd27hhakpD4RyM0s2y8JEeJP6Ov6Jcj2sdujtcTdXpsoAA";

/// The public key of that JWT, and a key set that contains it.
const KEY: &str = "nqWcWKgRy7hGv6K0vUcB2SROzb6yv2SL9T-CntFbo54";
const ISSUER_KEYS: &str = r#"{"keys":[{"kty":"OKP","crv":"Ed25519","kid":"a","x":"nqWcWKgRy7hGv6K0vUcB2SROzb6yv2SL9T-CntFbo54"}]}"#;

/// The TLS channel binding of the connection that all targets use.
const CHANNEL: [u8; 32] = [7; 32];

static CONNECTION: LazyLock<Connection> = LazyLock::new(|| {
    let address = ([127, 0, 0, 1], 1).into();
    Connection {
        address,
        is_guarded: true,
        channel: Some(CHANNEL),
        certificate: None,
        last_token: LastToken::default(),
    }
});

/// The valid token. It is as short as possible, so that a fuzzer has a chance to find it.
static TOKEN: LazyLock<String> = LazyLock::new(|| "kvt_a".to_owned());

static PROOF: LazyLock<String> = LazyLock::new(|| make_proof("secret", &CHANNEL));

static ACCESS: LazyLock<Access> = LazyLock::new(|| {
    let mut document = Document::default();
    let token = Token { user: ADMIN.to_owned(), ..Token::default() };
    document.add_token(TokenHash::of(&TOKEN), token).expect("the user exists");
    let access = Access::default();
    access.trust(Secrets::new(["secret"]));
    access.follow(Some(&document));
    access
});

#[cfg(test)]
mod tests {
    use kvstore_core::access::{CertificateId, ChangeRecord, Revocation, Role, UserChange};
    use kvstore_net::tls::{Authority, Subject};
    use kvstore_storage::fuzzing::seeds::{run_mutations, run_sample, run_seeds};
    use rustls::pki_types::pem::PemObject as _;

    use super::*;

    fn documents() -> Vec<Vec<u8>> {
        let mut document = Document::default();
        let first = document.to_json();
        let prefixes = || vec!["a/".to_owned(), "\u{e9}\"".to_owned()];
        let role = Role { read: prefixes(), write: prefixes(), observe: true, ..Role::default() };
        document.set_role("a", role).expect("legal");
        let names = |name: &str| Some([name.to_owned()].into());
        let change = UserChange {
            roles: names("a"),
            certificates: names("URI:spiffe://a/b"),
            rate: Some(5),
            ..UserChange::default()
        };
        for user in ["ada", "anonymous"] {
            let certificates = change.certificates.clone().filter(|_| user == "ada");
            let change = UserChange { certificates, ..change.clone() };
            document.set_user(user, change, ChangeRecord::default(), false).expect("legal");
        }
        let token = Token { user: "ada".to_owned(), ends: 5, ..Token::default() };
        document.add_token(TokenHash::of("kvt_b"), token).expect("legal");
        let second = document.to_json();

        let id: CertificateId = "ba7816bf8f01cfea414140de5dae2223-20290312".parse().expect("an id");
        document.revoke_certificate(id, Revocation::default()).expect("room");
        [first, second, document.to_json()].map(String::into_bytes).to_vec()
    }

    fn certificates() -> Vec<Vec<u8>> {
        let now = SystemClock.now();
        let authority = Authority::new(now).expect("a CA");
        let hosts = vec!["kv.example".to_owned(), "10.0.0.1".to_owned()];
        let issued = [Subject::User("ada".to_owned()), Subject::Node("n1".to_owned(), hosts)];
        let issued = issued.map(|it| authority.issue(&it, now).expect("made").certificate);
        let all = issued.into_iter().chain([authority.certificate().to_owned()]);
        let read = |pem: String| CertificateDer::from_pem_slice(pem.as_bytes()).expect("one");
        all.map(|pem| read(pem).to_vec()).collect()
    }

    #[test]
    fn samples_of_every_target_are_accepted() {
        let basic = format!("Basic {}", STANDARD.encode(format!("me:{}", *TOKEN)));
        let credentials = [format!("Bearer {}", *TOKEN), basic, format!("bearer {}", *PROOF)];
        let credentials = credentials.map(String::into_bytes).to_vec();
        let sets = vec![ISSUER_KEYS.as_bytes().to_vec()];
        let tokens = vec![JWT.as_bytes().to_vec()];
        let samples = [documents(), certificates(), credentials, sets, tokens];
        for (target, samples) in TARGETS.into_iter().zip(samples) {
            for (number, bytes) in (1..).zip(samples) {
                run_sample(target, number, &bytes);
            }
        }
    }

    #[test]
    fn every_seed_and_mutation_is_refused_or_read() {
        run_seeds(&TARGETS);
        run_mutations(&TARGETS);
    }
}
