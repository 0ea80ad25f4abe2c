//! Unit tests of the handshake: each outcome, and tampered or malformed messages.

use proptest::prelude::*;
use prost::Message as _;

use super::*;

fn who(node: &str, incarnation: u128) -> PeerIdentity {
    let incarnation = Incarnation(Uuid::from_u128(incarnation));
    PeerIdentity { node: node.into(), incarnation, shards: 4 }
}

fn formed() -> MembershipState {
    let members = [("n1", 1), ("n2", 2)];
    let members = members.map(|(node, number)| (node.into(), Incarnation(Uuid::from_u128(number))));
    MembershipState::Formed(ClusterIdentity::new(members.into(), 4))
}

fn id() -> Bytes {
    uuid_bytes(Uuid::from_u128(9))
}

/// A handshake in progress between a test client and the server n2.
struct Talk {
    calling: ClientHandshake,
    standing: MembershipState,
    n2: PeerIdentity,
    secret: Secret,
}

impl Talk {
    /// Returns the result of the server n2's checks, after `change` has modified the client's hello
    /// message in transit.
    fn server_result(&self, change: impl Fn(&mut Hello)) -> Result<ServerHandshake, PeerRejection> {
        let mut hello = self.calling.hello();
        change(&mut hello);
        let called = ServerHandshake::new(hello, false).expect("well formed");
        let proof = self.calling.prove(&self.secret, &called.challenge()).expect("a challenge");
        called.check(&self.secret, &self.n2, &formed(), &proof).map(|()| called)
    }

    /// Returns the result of the client's checks, after `change` has modified the server's welcome
    /// message in transit.
    fn welcomed(&self, change: impl Fn(&mut Welcome)) -> Result<Peer, PeerRejection> {
        let called = self.server_result(|_| {})?;
        let age = Some(Duration::from_secs(9));
        let token = random_bytes();
        let mut welcome = called.welcome(&self.secret, &self.n2, &formed(), token, age);
        change(&mut welcome);
        self.calling.check(&self.secret, &self.standing, &called.challenge(), &welcome)
    }
}

/// Tampers with every authenticated field, in both directions, both for a member that names its
/// target and for a joining node.
#[test]
fn changed_message_is_refused() {
    for (name, standing, to) in
        [("n1", formed(), Some("n2".into())), ("n3", MembershipState::Joining, None)]
    {
        let calling = ClientHandshake::new(&who(name, 1), &standing, to.as_ref());
        let talk = Talk { calling, standing, n2: who("n2", 2), secret: Secret::new("s") };
        let mut changes: Vec<&dyn Fn(&mut Hello)> = vec![
            &|hello| hello.node = "n2".into(),
            &|hello| hello.incarnation = id(),
            &|hello| hello.nonce = random_bytes(),
            &|hello| hello.cluster = id(),
            &|hello| hello.shards = 5,
            &|hello| hello.revision = 5,
            &|hello| (hello.to, hello.members) = ("n2".into(), vec![hello.node.clone()]),
        ];
        if to.is_some() {
            changes.push(&|hello| hello.to = "n1".into());
            changes.push(&|hello| hello.to = String::new());
        }
        for (number, change) in changes.into_iter().enumerate() {
            let refusal = talk.server_result(change).map(drop).expect_err("it was changed");
            assert_eq!(refusal, secrets_differ(), "{name}, change {number}");
        }

        let peer = talk.welcomed(|_| {}).expect("nothing was changed");
        assert_eq!((&peer.node, peer.incarnation), (&"n2".into(), talk.n2.incarnation));
        assert_eq!(peer.stream_age, Some(Duration::from_secs(9)));
        let changes: [&dyn Fn(&mut Welcome); 9] = [
            &|welcome| welcome.node = "n1".into(),
            &|welcome| welcome.incarnation = id(),
            &|welcome| welcome.cluster = id(),
            &|welcome| welcome.members[0].incarnation = id(),
            &|welcome| drop(welcome.members.pop()),
            &|welcome| welcome.token = random_bytes(),
            &|welcome| welcome.stream_age_ms = 0,
            &|welcome| welcome.revision = 5,
            &|welcome| welcome.proof = Bytes::new(),
        ];
        for (number, change) in changes.into_iter().enumerate() {
            assert_eq!(talk.welcomed(change), Err(secrets_differ()), "{name}, {number}");
        }
    }
}

#[test]
fn server_without_a_cluster_is_rejected_by_members_and_joining_nodes() {
    for (standing, to) in [(MembershipState::Joining, None), (formed(), Some("n2".into()))] {
        let calling = ClientHandshake::new(&who("n1", 1), &standing, to.as_ref());
        let (n2, secret) = (who("n2", 2), Secret::new("s"));
        let called = ServerHandshake::new(calling.hello(), false).expect("well formed");
        for theirs in [MembershipState::Joining, MembershipState::Forming(["n2".into()].into())] {
            let welcome = called.welcome(&secret, &n2, &theirs, random_bytes(), None);
            let reached = calling.check(&secret, &standing, &called.challenge(), &welcome);
            assert_eq!(reached, Err(not_formed(&n2.node)));
        }
    }
}

#[test]
fn newer_list_of_members_decides() {
    let MembershipState::Formed(mut ours) = formed() else { unreachable!("it is formed") };
    ours.revision = 7;
    let is = |node: &str, number: u128, claim| {
        let known = check(&ours, &node.into(), Incarnation(Uuid::from_u128(number)), claim);
        known.map_err(|refusal| refusal.reason)
    };
    let member = |revision| Claim::Member { revision };
    for claim in [member(0), member(7), member(8), Claim::Founder, Claim::Candidate] {
        assert_eq!(is("n1", 1, claim), Ok(()), "a member, {claim:?}");
    }
    // The peer has a newer member list.
    assert_eq!(is("n3", 3, member(8)), Ok(()));
    assert_eq!(is("n1", 9, member(8)), Ok(()));
    for claim in [member(0), member(7), Claim::Founder] {
        assert_eq!(is("n3", 3, claim), Err(Reason::NotAMember), "{claim:?}");
    }
    assert_eq!(is("n1", 9, Claim::Candidate), Ok(()), "the cluster decides who gets the name");
    for claim in [member(0), member(7), Claim::Founder] {
        assert_eq!(is("n1", 9, claim), Err(Reason::AnotherIncarnation), "{claim:?}");
    }
    assert_eq!(is("n3", 3, Claim::Candidate), Ok(()));
}

#[test]
fn proof_is_bound_to_its_tls_channel() {
    let (n2, secret) = (who("n2", 2), Secret::new("s"));
    let calling = ClientHandshake::new(&who("n1", 1), &formed(), Some(&"n2".into())).over_tls();
    let called = ServerHandshake::new(calling.hello(), true).expect("well formed");
    let here = secret.clone().over([7; 32]);
    let proof = calling.prove(&here, &called.challenge()).expect("a challenge");
    called.check(&here, &n2, &formed(), &proof).expect("one channel");
    let welcome = called.welcome(&here, &n2, &formed(), random_bytes(), None);
    let check = |secret: &Secret| {
        let reached = calling.check(secret, &formed(), &called.challenge(), &welcome);
        reached.map(drop).map_err(|refusal| refusal.reason)
    };
    assert_eq!(check(&here), Ok(()));
    for elsewhere in [secret.clone().over([8; 32]), secret] {
        let refused = called.check(&elsewhere, &n2, &formed(), &proof);
        assert_eq!(refused.expect_err("another").reason, Reason::SecretsDiffer);
        assert_eq!(check(&elsewhere), Err(Reason::SecretsDiffer));
    }
    // Plaintext and TLS use different handshake versions, and each rejects the other's hello.
    assert!(ServerHandshake::new(calling.hello(), false).is_err());
    let plain = ClientHandshake::new(&who("n1", 1), &formed(), Some(&"n2".into()));
    assert!(ServerHandshake::new(plain.hello(), true).is_err());
}

#[test]
fn secret_is_never_shown() {
    assert_eq!(format!("{:?}", Secret::new("hunter2")), "Secret(******)");
    assert_eq!(format!("{:?}", Secret::new("")), "Secret(none)");
}

proptest! {
    #[test]
    fn any_hello_is_read_or_refused(bytes: Vec<u8>, node in "[a-z]{1,3}|\\PC*", cluster: Vec<u8>, members: Vec<String>) {
        if let Ok(hello) = Hello::decode(&bytes[..]) {
            let _ = ServerHandshake::new(hello, false);
        }
        let calling = ClientHandshake::new(&who("n1", 1), &formed(), Some(&"n2".into()));
        let hello = Hello { node, cluster: cluster.into(), members, ..calling.hello() };
        if let Ok(called) = ServerHandshake::new(hello, false) {
            let proof = Proof { proof: bytes.into(), oldest_version: 0 };
            let refused = called.check(&Secret::new("s"), &who("n2", 2), &formed(), &proof);
            prop_assert_eq!(refused, Err(secrets_differ()));
        }
    }
}
