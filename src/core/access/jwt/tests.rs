//! Tests which JWTs are accepted, and for how long.

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P521_SHA512_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode, get_current_timestamp};
use kvstore_storage::util::time::{Clock as _, SystemClock};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ED25519, PKCS_RSA_SHA256, RsaKeySize};
use serde_json::json;

use super::*;
use crate::access::{
    Access, ChangeRecord, Connection, Document, LastToken, Permission, Role, UserChange, allow,
    make_token,
};
use crate::error::Reason;
use crate::types::Key as StoredKey;

/// An issuer's signing key, with the public key as a JWK.
struct Signer {
    algorithm: Algorithm,
    kid: &'static str,
    private: EncodingKey,
    public: Value,
}

impl Signer {
    fn elliptic(kid: &'static str) -> Self {
        let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key");
        let (x, y) = pair.public_key_raw()[1..].split_at(32);
        let public = json!({ "kty": "EC", "crv": "P-256", "kid": kid, "x": text(x), "y": text(y) });
        let private = EncodingKey::from_ec_der(&pair.serialize_der());
        Self { algorithm: Algorithm::ES256, kid, private, public }
    }

    fn edwards(kid: &'static str) -> Self {
        let pair = KeyPair::generate_for(&PKCS_ED25519).expect("a key");
        let x = text(pair.public_key_raw());
        let public = json!({ "kty": "OKP", "crv": "Ed25519", "kid": kid, "x": x });
        let private = EncodingKey::from_ed_der(&pair.serialize_der());
        Self { algorithm: Algorithm::EdDSA, kid, private, public }
    }

    fn rsa(kid: &'static str) -> Self {
        let pair = KeyPair::generate_rsa_for(&PKCS_RSA_SHA256, RsaKeySize::_2048).expect("a key");
        // The library expects the key without its 26-byte PKCS#8 header.
        let private = EncodingKey::from_rsa_der(&pair.serialize_der()[26..]);
        let jwk = Jwk::from_encoding_key(&private, Algorithm::RS256).expect("an RSA key");
        let mut public = serde_json::to_value(jwk).expect("JSON");
        public["kid"] = kid.into();
        public["use"] = "sig".into();
        Self { algorithm: Algorithm::RS256, kid, private, public }
    }

    fn header(&self) -> Header {
        Header { kid: Some(self.kid.to_owned()), ..Header::new(self.algorithm) }
    }

    fn sign(&self, claims: &Value) -> String {
        encode(&self.header(), claims, &self.private).expect("signed")
    }

    fn sign_without_kid(&self) -> String {
        encode(&Header::new(self.algorithm), &claims(), &self.private).expect("signed")
    }
}

fn text(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

fn issuer() -> Issuer {
    let [name, audience, roles_claim] = ["https://id.example", "kv", "realm.roles"].map(Into::into);
    Issuer { name, audience, roles_claim }
}

fn keys(signers: &[&Signer]) -> IssuerKeys {
    let public: Vec<_> = signers.iter().map(|signer| &signer.public).collect();
    let set = json!({ "keys": public }).to_string();
    IssuerKeys::new(issuer(), set.as_bytes()).expect("a key that can be used")
}

/// Returns JWT claims for the user `ada` that are valid for an hour. They list two roles: one that
/// grants access to the prefix `a/`, and one that does not exist.
fn claims() -> Value {
    json!({
        "iss": "https://id.example", "aud": ["kv", "mail"], "sub": "ada",
        "exp": get_current_timestamp() + 3_600, "realm": { "roles": ["a", "nowhere"] },
    })
}

fn with(name: &str, value: Value) -> Value {
    let mut claims = claims();
    claims[name] = value;
    claims
}

fn document() -> Document {
    let mut document = Document::default();
    let role = Role { read: vec!["a/".to_owned()], ..Role::default() };
    document.set_role("a", role).expect("a legal role");
    document
}

fn access(signers: &[&Signer]) -> Access {
    let access = Access::default();
    access.follow(Some(&document()));
    access.trust_issuer(keys(signers));
    access
}

/// Returns an `Access` and a JWT that it accepts.
pub(in crate::access) fn issued() -> (Access, String) {
    let signer = Signer::edwards("d");
    (access(&[&signer]), signer.sign(&claims()))
}

fn identify(access: &Access, token: &str) -> Result<Caller, Error> {
    let address = "127.0.0.1:1".parse().expect("an address");
    let connection = Connection {
        address,
        is_guarded: true,
        channel: None,
        certificate: None,
        last_token: LastToken::default(),
    };
    access.identify(&connection, Some(token), SystemClock.now())
}

fn reads(caller: &Caller, key: &str) -> bool {
    let key = StoredKey::new(key.to_owned()).expect("a legal key");
    allow(caller, Permission::Read(&key)).is_ok()
}

#[test]
fn jwt_identifies_the_user_and_grants_its_existing_roles() {
    let signers = [Signer::elliptic("e"), Signer::edwards("d"), Signer::rsa("r")];
    let access = access(&signers.each_ref());
    for signer in &signers {
        let token = signer.sign(&claims());
        // The second time, the signature is not checked again.
        for _ in 0..2 {
            let caller = identify(&access, &token).expect("a right token");
            assert_eq!((caller.name(), caller.is_user()), (Some("ada"), true));
            assert!(reads(&caller, "a/1") && !reads(&caller, "b") && caller.ends().is_some());
            assert_eq!(caller.credential(), format!("JWT with key {}", signer.kid));
        }
    }
    // Being named `admin` grants no permissions, because only roles do.
    let named = signers[0].sign(&with("sub", "admin".into()));
    let named = identify(&access, &named).expect("a right token");
    assert!(allow(&named, Permission::Admin).is_err());
    let admin = signers[0].sign(&with("realm", json!({ "roles": "a admin" })));
    assert!(allow(&identify(&access, &admin).expect("right"), Permission::Admin).is_ok());
}

#[test]
fn invalid_jwts_get_the_same_error_and_the_cause_is_logged() {
    let (signer, other) = (Signer::elliptic("e"), Signer::elliptic("e"));
    let access = access(&[&signer]);
    let right = signer.sign(&claims());
    let part = |at: usize| right.split('.').nth(at).expect("three parts");
    let now = get_current_timestamp();
    let headed = |header: Value| {
        let header = text(header.to_string().as_bytes());
        format!("{header}.{}.{}", part(1), part(2))
    };
    let secret = EncodingKey::from_secret(signer.public["x"].as_str().expect("a text").as_bytes());
    let symmetric = Header { kid: Some("e".to_owned()), ..Header::new(Algorithm::HS256) };
    let symmetric = encode(&symmetric, &claims(), &secret.expect("a secret")).expect("signed");
    let wrong = [
        (headed(json!({ "alg": "none", "kid": "e" })), "no key of the issuer"),
        (headed(json!({ "alg": "ES256", "kid": "f" })), "no key of the issuer"),
        (headed(json!({ "alg": "ES256", "kid": "e", "crit": ["exp"] })), "is malformed"),
        (symmetric, "no key of the issuer"),
        (headed(json!({ "alg": "none" })), "no key of the issuer"),
        (other.sign_without_kid(), "signature"),
        (other.sign(&claims()), "signature"),
        (format!("{}.{}.{}", part(0), text(claims().to_string().as_bytes()), "AA"), "signature"),
        (format!("{}.{}.", part(0), part(1)), "signature"),
        (signer.sign(&with("exp", (now - 61).into())), "has expired"),
        (signer.sign(&with("exp", Value::Null)), "lacks one of"),
        (signer.sign(&with("nbf", (now + 90).into())), "is not valid yet"),
        (signer.sign(&with("iss", "https://id.example/".into())), "jwt.issuer"),
        (signer.sign(&with("aud", json!(["mail"]))), "jwt.audience"),
        (signer.sign(&with("aud", Value::Null)), "lacks one of"),
        (signer.sign(&with("aud", "kv2".into())), "jwt.audience"),
        (signer.sign(&with("aud", json!([]))), "jwt.audience"),
        (signer.sign(&with("iss", Value::Null)), "lacks one of"),
        (signer.sign(&with("exp", "never".into())), "not a valid time"),
        (signer.sign(&with("sub", 5.into())), "not a valid user name"),
        (signer.sign(&with("sub", "(deleted) ada".into())), "not a valid user name"),
        (signer.sign(&with("sub", "".into())), "not a valid user name"),
        (signer.sign(&with("sub", "a\nb".into())), "not a valid user name"),
        (signer.sign(&with("sub", OPERATOR.into())), "not a valid user name"),
        (signer.sign(&with("sub", "x".repeat(TOKEN_BYTES_MAX).into())), "too long"),
        ("hunter2".to_owned(), "neither a cluster token"),
    ];
    let unknown = identify(&access, &make_token([1; 32])).expect_err("nobody has it");
    for (token, why) in wrong {
        let refused = identify(&access, &token).expect_err(why);
        assert_eq!(refused.reason(), Reason::BadCredential, "{why}");
        assert_eq!(refused.message(), unknown.message(), "callers learn nothing");
        assert!(refused.why().is_some_and(|it| it.contains(why)), "{:?}: {why}", refused.why());
    }
    let leeway = signer.sign(&with("exp", (now - 20).into()));
    assert!(identify(&access, &leeway).is_ok(), "clocks differ");
    assert!(identify(&access, &right).is_ok());
}

#[test]
fn jwt_without_kid_is_accepted_only_if_the_issuer_has_one_key() {
    let (signer, next) = (Signer::elliptic("1"), Signer::elliptic("2"));
    let token = signer.sign_without_kid();
    assert!(identify(&access(&[&signer, &next]), &token).is_err());

    let access = access(&[&signer]);
    assert!(reads(&identify(&access, &token).expect("the only key"), "a/1"));
    assert!(!access.take_unknown_key());

    assert!(identify(&access, &next.sign_without_kid()).is_err());
    assert!(access.take_unknown_key(), "the issuer may have rotated its key");
}

#[test]
fn rsa_modulus_may_have_a_leading_zero() {
    let mut signer = Signer::rsa("r");
    let modulus = URL_SAFE_NO_PAD.decode(signer.public["n"].as_str().expect("a modulus"));
    signer.public["n"] = text(&[vec![0], modulus.expect("Base64")].concat()).into();

    let access = access(&[&signer]);
    assert!(reads(&identify(&access, &signer.sign(&claims())).expect("valid"), "a/1"));
    assert!(identify(&access, &Signer::rsa("r").sign(&claims())).is_err());
}

#[test]
fn es512_is_verified_with_padded_and_unpadded_keys() {
    let generate = || EcdsaKeyPair::generate(&ECDSA_P521_SHA512_FIXED_SIGNING).expect("a key");
    let pair = std::iter::repeat_with(generate).find(|pair| pair.public_key().as_ref()[1] == 0);
    let pair = pair.expect("half of all keys begin with a zero");
    let sign = |pair: &EcdsaKeyPair, algorithm: &str| {
        let parts = [json!({ "alg": algorithm }), claims()];
        let message = parts.map(|part| text(part.to_string().as_bytes())).join(".");
        let signature = pair.sign(&SystemRandom::new(), message.as_bytes()).expect("signed");
        format!("{message}.{}", text(signature.as_ref()))
    };
    let (x, y) = pair.public_key().as_ref()[1..].split_at(66);
    for x in [x, &x[1..]] {
        let key =
            json!({ "kty": "EC", "crv": "P-521", "alg": "ES512", "x": text(x), "y": text(y) });
        let set = json!({ "keys": [key] }).to_string();
        let access = access(&[&Signer::edwards("d")]);
        access.trust_issuer(IssuerKeys::new(issuer(), set.as_bytes()).expect("a usable key"));
        assert!(reads(&identify(&access, &sign(&pair, "ES512")).expect("valid"), "a/1"));
        assert!(identify(&access, &sign(&pair, "ES256")).is_err());
        assert!(identify(&access, &sign(&generate(), "ES512")).is_err());
    }
}

#[test]
fn removing_a_key_invalidates_its_tokens_and_streams() {
    let (kept, dropped) = (Signer::elliptic("kept"), Signer::edwards("dropped"));
    let access = access(&[&kept, &dropped]);
    let tokens = [&kept, &dropped].map(|signer| signer.sign(&claims()));
    let mut callers = tokens.each_ref().map(|token| identify(&access, token).expect("right"));
    access.trust_issuer(keys(&[&kept]));
    let [goes_on, ends] = &mut callers;
    access.renew(goes_on, || SystemClock.now()).expect("its key is still there");
    let refused = access.renew(ends, || SystemClock.now()).expect_err("its key is gone");
    assert_eq!(refused.reason(), Reason::BadCredential);
    assert!(identify(&access, &tokens[0]).is_ok() && identify(&access, &tokens[1]).is_err());
    access.trust_issuer(IssuerKeys::parse(issuer(), br#"{"keys": []}"#).expect("a valid set"));
    assert!(access.renew(goes_on, || SystemClock.now()).is_err(), "the last key is gone");
    assert!(identify(&access, &tokens[0]).is_err());
}

#[test]
fn user_changes_apply_to_the_next_call_with_a_jwt() {
    let signer = Signer::edwards("d");
    let access = access(&[&signer]);
    let token = signer.sign(&claims());
    let mut stream = identify(&access, &token).expect("right");
    let mut document = document();
    let role = Role { read: vec!["b".to_owned()], ..Role::default() };
    document.set_role("a", role).expect("legal");
    access.follow(Some(&document));
    access.renew(&mut stream, || SystemClock.now()).expect("still ada");
    for caller in [stream.clone(), identify(&access, &token).expect("right")] {
        assert!(reads(&caller, "b") && !reads(&caller, "a/1"));
    }
    let change = UserChange { disabled: Some(true), ..UserChange::default() };
    document.set_user("ada", change, ChangeRecord::default(), false).expect("legal");
    access.follow(Some(&document));
    assert!(access.renew(&mut stream, || SystemClock.now()).is_err());
    assert!(identify(&access, &token).is_err(), "ada is disabled");
}

#[test]
fn key_set_without_a_usable_key_is_rejected() {
    let secret = json!({ "kty": "oct", "kid": "e", "k": "c2VjcmV0", "alg": "HS256" });
    let mut sealing = Signer::elliptic("e").public;
    sealing["use"] = "enc".into();
    let many = vec![secret.clone(); KEYS_MAX + 1];
    for (set, why) in [
        (json!({ "keys": [secret] }), "no public key"),
        (json!({ "keys": [sealing] }), "no public key"),
        (json!({ "keys": many }), "at most 64"),
        (json!([]), "not a valid JWK set"),
    ] {
        let refused = IssuerKeys::new(issuer(), set.to_string().as_bytes()).err();
        assert!(refused.as_ref().is_some_and(|it| it.contains(why)), "{refused:?}");
    }
}

#[test]
fn roles_are_found_by_their_claim() {
    let claims = json!({
        "scope": "a b", "realm": { "roles": ["a", 5, "b"] }, "https://x.example/roles": ["a", "b"],
        "kubernetes.io": { "service.account": { "name": "a b" } }, "kubernetes": { "io": {} },
    });
    let claims = claims.as_object().expect("an object");
    for path in
        ["scope", "realm.roles", "https://x.example/roles", "kubernetes.io.service.account.name"]
    {
        assert_eq!(roles(claims, path), ["a", "b"], "{path}");
    }
    assert!(roles(claims, "realm").is_empty() && roles(claims, "realm.roles.a").is_empty());
}
