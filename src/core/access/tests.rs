//! Tests authentication with each kind of credential, including expiry and revocation.

use std::time::Instant;

use super::*;

const NOW: Timestamp = Timestamp::from_millis(1_000_000);

/// The issue time of all test certificates.
const MADE: Timestamp = Timestamp::from_millis(500_000);

fn connection() -> Connection {
    let address = "127.0.0.1:1".parse().expect("an address");
    Connection {
        address,
        is_guarded: true,
        channel: Some([7; 32]),
        certificate: None,
        last_token: LastToken::default(),
    }
}

fn with_certificate(name: &str, ends: u64) -> Connection {
    let ends = Timestamp::from_millis(ends);
    let names = vec!["DNS:somewhere".to_owned(), name.to_owned()];
    Connection { certificate: Some(Certificate { names, made: MADE, ends }), ..connection() }
}

fn roles(names: &[&str]) -> UserChange {
    let roles = names.iter().map(|name| (*name).to_owned()).collect();
    UserChange { roles: Some(roles), ..UserChange::default() }
}

fn set(document: &mut Document, name: &str, change: UserChange) {
    document.set_user(name, change, ChangeRecord::default(), false).expect("a legal change");
}

/// Returns an access document in which the user `ada` may read and write the prefix `a/`. Also
/// returns that user's token.
fn document() -> (Document, String) {
    let mut document = Document::default();
    let prefix = vec!["a/".to_owned()];
    let role = Role { read: prefix.clone(), write: prefix, ..Role::default() };
    document.set_role("a", role).expect("a legal role");
    set(&mut document, "ada", roles(&["a"]));
    let token = make_token([1; 32]);
    let own = Token { user: "ada".to_owned(), ..Token::default() };
    document.add_token(TokenHash::of(&token), own).expect("ada exists");
    (document, token)
}

fn key(text: &str) -> Key {
    Key::new(text.to_owned()).expect("a legal key")
}

fn why<T>(result: Result<T>) -> Reason {
    result.err().expect("a refusal").reason()
}

#[test]
fn user_gets_its_rights_by_token_and_certificate() {
    let (document, token) = document();
    let access = Access::default();
    access.follow(Some(&document));
    let by_name = with_certificate("URI:kvstore:user:ada", 2_000_000);
    let by_token = access.identify(&connection(), Some(&token), NOW).expect("ada's token");
    let by_certificate = access.identify(&by_name, None, NOW).expect("ada's certificate");
    for caller in [by_token, by_certificate] {
        assert_eq!(caller.name(), Some("ada"));
        assert!(allow(&caller, Permission::Read(&key("a/1"))).is_ok());
        assert!(allow(&caller, Permission::WriteAll(&[])).is_ok());
        let keys = [key("a/1"), key("b")];
        assert_eq!(why(allow(&caller, Permission::ReadAll(&keys))), Reason::NotAllowed);
        assert_eq!(why(allow(&caller, Permission::ReadRange(KeyRange::ALL))), Reason::NotAllowed);
        let refused = allow(&caller, Permission::Write(&key("b"))).expect_err("another prefix");
        assert!(refused.message().contains("begin with \"a/\""), "{refused}");
        for need in [Permission::Observe, Permission::Admin] {
            assert_eq!(why(allow(&caller, need)), Reason::NotAllowed);
        }
    }
    // A header takes precedence over a certificate.
    assert_eq!(why(access.identify(&by_name, Some("kvt_x"), NOW)), Reason::BadCredential);
}

#[test]
fn cached_token_still_expires_and_can_be_revoked() {
    let (mut document, token) = document();
    set(&mut document, "bob", roles(&["a"]));
    let ending = make_token([4; 32]);
    let ends = NOW.as_millis() + 1;
    let short = Token { user: "bob".to_owned(), ends, ..Token::default() };
    document.add_token(TokenHash::of(&ending), short).expect("bob exists");
    let access = Access::default();
    access.follow(Some(&document));
    let connection = connection();
    let name = |token: &str, now| {
        let caller = access.identify(&connection, Some(token), now);
        caller.map(|caller| caller.name().map(str::to_owned)).map_err(|error| error.reason())
    };
    for _ in 0..2 {
        assert_eq!(name(&token, NOW), Ok(Some("ada".to_owned())));
    }
    for _ in 0..2 {
        assert_eq!(name(&ending, NOW), Ok(Some("bob".to_owned())), "a proxy may mix callers");
    }
    let later = Timestamp::from_millis(ends);
    assert_eq!(name(&ending, later), Err(Reason::BadCredential), "it has expired");
    assert_eq!(name(&token, later), Ok(Some("ada".to_owned())));
    assert_eq!(document.delete_token(&TokenHash::of(&token).id()), Ok(true));
    access.follow(Some(&document));
    assert_eq!(name(&token, later), Err(Reason::BadCredential), "it was revoked");
}

#[test]
fn invalid_credentials_get_the_same_error_message() {
    let (mut document, token) = document();
    let ended = Token { user: "ada".to_owned(), ends: NOW.as_millis(), ..Token::default() };
    let old = make_token([2; 32]);
    document.add_token(TokenHash::of(&old), ended).expect("ada exists");
    let disable = UserChange { disabled: Some(true), ..roles(&["admin"]) };
    set(&mut document, "bob", disable);
    let access = Access::default();
    access.follow(Some(&document));
    let disabled = make_token([3; 32]);
    let own = Token { user: "bob".to_owned(), ..Token::default() };
    document.add_token(TokenHash::of(&disabled), own).expect("bob exists");
    let refused = |connection: &Connection, secret: Option<&str>| {
        let refused = access.identify(connection, secret, NOW).expect_err("refused");
        assert_eq!(refused.reason(), Reason::BadCredential);
        refused.message().to_owned()
    };
    let changed = token.replace("kvt_A", "kvt_B");
    let words = refused(&connection(), Some(&changed));
    for secret in [old.as_str(), &disabled, "hunter2", ""] {
        assert_eq!(refused(&connection(), Some(secret)), words, "{secret}");
    }
    for name in ["URI:kvstore:user:eve", "URI:kvstore:user:bob"] {
        assert_eq!(refused(&with_certificate(name, 2_000_000), None), words, "{name}");
    }
    let expired = with_certificate("URI:kvstore:user:ada", 1_000_000);
    assert_eq!(why(access.identify(&expired, None, NOW)), Reason::NotServing, "it may be renewed");
    let open = Connection { is_guarded: false, ..connection() };
    assert_eq!(refused(&open, Some(&changed)), words, "even where none is needed");
    let caller = access.identify(&open, Some("of a proxy"), NOW).expect("an open node takes it");
    assert!(allow(&caller, Permission::Admin).is_ok());
}

#[test]
fn callers_without_credential_have_the_rights_of_anonymous() {
    let (mut document, _) = document();
    let access = Access::default();
    let open = Connection { is_guarded: false, ..connection() };
    let node = with_certificate("URI:kvstore:node:n1", 2_000_000);
    assert_eq!(why(access.identify(&connection(), None, NOW)), Reason::NotServing, "no document");
    access.follow(Some(&document));
    for connection in [connection(), node] {
        let nobody = access.identify(&connection, None, NOW).expect("it is anonymous");
        for need in [
            Permission::Known,
            Permission::Read(&key("a/1")),
            Permission::ReadAll(&[]),
            Permission::Admin,
        ] {
            assert_eq!(why(allow(&nobody, need)), Reason::LoginRequired);
        }
    }
    let mut caller = access.identify(&open, None, NOW).expect("it is anonymous");
    assert!(allow(&caller, Permission::Admin).is_ok());
    set(&mut document, ANONYMOUS, roles(&[]));
    access.follow(Some(&document));
    access.renew(&mut caller, || NOW).expect("it is anonymous");
    assert_eq!(why(allow(&caller, Permission::Known)), Reason::LoginRequired, "rights were given");
}

#[test]
fn revoked_and_expired_credentials_end_a_stream() {
    let (mut document, token) = document();
    let until = Token { user: "ada".to_owned(), ends: 1_000_001, ..Token::default() };
    let short = make_token([2; 32]);
    document.add_token(TokenHash::of(&short), until).expect("ada exists");
    let access = Access::default();
    access.follow(Some(&document));
    let mut lasting = access.identify(&connection(), Some(&token), NOW).expect("valid");
    let mut ending = access.identify(&connection(), Some(&short), NOW).expect("valid");
    let named = with_certificate("URI:kvstore:user:ada", 2_000_000);
    let mut certified = access.identify(&named, None, NOW).expect("valid");
    access.renew(&mut ending, || NOW).expect("it has not expired yet");
    let later = || Timestamp::from_millis(1_000_001);
    assert_eq!(why(access.renew(&mut ending, later)), Reason::BadCredential);
    set(&mut document, "ada", roles(&["reader"]));
    access.follow(Some(&document));
    access.renew(&mut lasting, later).expect("still ada");
    assert!(allow(&lasting, Permission::Read(&key("b"))).is_ok(), "the new role counts");
    assert!(document.delete_token(&TokenHash::of(&token).id()).expect("one token"));
    let change = UserChange { certificates_made_after: Some(MADE), ..UserChange::default() };
    set(&mut document, "ada", change);
    access.follow(Some(&document));
    assert_eq!(why(access.renew(&mut lasting, later)), Reason::BadCredential);
    assert_eq!(why(access.renew(&mut certified, later)), Reason::BadCredential);
}

#[test]
fn calls_are_counted_by_user_under_a_bounded_number_of_names() {
    let (mut document, token) = document();
    let access = Access::default();
    access.follow(Some(&document));
    let count = |name: &str| {
        let calls = access.calls();
        assert!(calls.len() <= 256 + 3, "{}", calls.len());
        calls.into_iter().find(|(user, _)| &**user == name).map(|(_, calls)| calls)
    };
    let call = |token: &str| {
        let caller = access.identify(&connection(), Some(token), NOW).expect("a user");
        caller.enter(|| Duration::ZERO).expect("there are no limits");
    };
    call(&token);
    for number in 0..300 {
        set(&mut document, &format!("a{number}"), UserChange::default());
    }
    let late = make_token([2; 32]);
    let own = Token { user: "a99".to_owned(), ..Token::default() };
    document.add_token(TokenHash::of(&late), own).expect("the user exists");
    access.follow(Some(&document));
    call(&token);
    call(&late);
    assert_eq!(count("ada"), Some(2), "a user change does not reset the count");
    assert_eq!((count("a99"), count("(others)")), (None, Some(1)));
    assert_eq!((count(ANONYMOUS), count(OPERATOR)), (Some(0), Some(0)));
    document.delete_user("ada", false).expect("an admin is left");
    access.follow(Some(&document));
    assert_eq!(count("ada"), None);
}

#[test]
fn operator_is_authenticated_regardless_of_the_document() {
    let access = Access::default();
    access.trust(Secrets::new(["hunter2"]));
    access.follow(None);
    let proof = make_proof("hunter2", &[7; 32]);
    let mut caller = access.identify(&connection(), Some(&proof), NOW).expect("an operator");
    access.follow(None);
    access.renew(&mut caller, || NOW).expect("operators do not depend on the document");
    assert!(
        allow(&caller, Permission::Admin).is_ok()
            && allow(&caller, Permission::Write(&key("k"))).is_ok()
    );
    for channel in [None, Some([8; 32])] {
        let elsewhere = Connection { channel, ..connection() };
        let refused = access.identify(&elsewhere, Some(&proof), NOW);
        assert_eq!(why(refused), Reason::BadCredential);
    }
}

#[test]
fn last_admin_stays_unless_forced() {
    let mut document = Document::default();
    let changed = ChangeRecord::default;
    assert!(document.set_user("admin", roles(&[]), changed(), false).is_err());
    assert!(document.delete_user("admin", false).is_err());
    let disable = UserChange { disabled: Some(true), ..UserChange::default() };
    assert!(document.set_user("admin", disable, changed(), false).is_err());
    assert_eq!(document, Document::default(), "a refusal changes nothing");
    set(&mut document, "ada", roles(&["admin"]));
    assert!(document.delete_user("admin", false).expect("ada is left"));
    assert!(document.delete_user("ada", true).expect("forced"));
}

#[test]
fn document_round_trips_and_newer_formats_are_rejected() {
    let (document, _) = document();
    let text = document.to_json();
    assert_eq!(Document::from_json(text.as_bytes()).expect("its own text"), document);
    let newer = text.replace("\"format\":1", "\"format\":2");
    let refused = Document::from_json(newer.as_bytes()).expect_err("newer");
    assert!(refused.contains("upgrade this node"), "{refused}");
    let unknown = text.replace("\"observe\":false", "\"observe\":false,\"deny\":[]");
    assert!(Document::from_json(unknown.as_bytes()).is_err(), "a right must not be dropped");
}

#[test]
fn names_and_sizes_are_bounded() {
    let mut document = Document::default();
    let changed = ChangeRecord::default;
    for name in ["", "a\nb", "é", OPERATOR, "(others)", "(deleted) ada", &"x".repeat(256)] {
        assert!(
            document.set_user(name, UserChange::default(), changed(), false).is_err(),
            "{name}"
        );
    }
    assert!(document.set_user("ada", roles(&["none"]), changed(), false).is_err());
    assert!(document.set_role(ADMIN, Role::default()).is_err(), "it is built in");
    for name in ["ada", "URI:kvstore:user:admin", "URI:"] {
        let certificates = Some([name.to_owned()].into());
        let change = UserChange { certificates, ..UserChange::default() };
        assert!(document.set_user("ada", change, changed(), false).is_err(), "{name}");
    }
    let long = Role { read: vec!["x".repeat(4_000); 250], ..Role::default() };
    document.set_role("one", long.clone()).expect("it fits");
    document.check_size().expect("it fits");
    document.set_role("two", long).expect("it fits");
    assert!(document.check_size().is_err());
}

/// Prints the cost of authenticating and authorizing a call. Only optimised builds give meaningful
/// numbers.
#[test]
fn cost_of_a_call_is_printed() {
    let (mut document, token) = document();
    for number in 0..4_000_u32 {
        let own = Token { user: "ada".to_owned(), ..Token::default() };
        document.add_token(TokenHash::of(&number.to_string()), own).expect("ada exists");
    }
    let access = Access::default();
    access.follow(Some(&document));
    let (plain, named) = (connection(), with_certificate("URI:kvstore:user:ada", 2_000_000));
    let mut caller = access.identify(&plain, Some(&token), NOW).expect("valid");
    let (known, own) = (caller.clone(), key("a/some/usual/key"));
    let time = |what: &str, work: &mut dyn FnMut() -> bool| {
        let rounds = if cfg!(debug_assertions) { 2_000 } else { 2_000_000_u32 };
        let started = Instant::now();
        assert!((0..rounds).all(|_| std::hint::black_box(work())));
        println!("{what:<34} {:>6} ns", started.elapsed().as_nanos() / u128::from(rounds));
    };
    let (issued, jwt) = jwt::tests::issued();
    time("caller by token", &mut || access.identify(&plain, Some(&token), NOW).is_ok());
    time("caller by JWT, seen before", &mut || issued.identify(&plain, Some(&jwt), NOW).is_ok());
    time("caller by certificate", &mut || access.identify(&named, None, NOW).is_ok());
    time("allow a key", &mut || allow(&known, Permission::Read(&own)).is_ok());
    time("renew and allow in a stream", &mut || {
        access.renew(&mut caller, || NOW).is_ok() && allow(&caller, Permission::Read(&own)).is_ok()
    });
    time("allow on an open node", &mut || allow(&Caller::OPEN, Permission::Read(&own)).is_ok());
}
