//! Validation and reloading of credentials.

use std::fs;
use std::time::Duration;

use super::fake::FakeNode;
use super::{config, get, skip};
use crate::raw::{Client, Config};

#[tokio::test]
async fn new_token_applies_within_a_second_unless_it_is_invalid() {
    let (node, directory) = (FakeNode::start(&[]), tempfile::tempdir().expect("a directory"));
    let ca = rcgen::generate_simple_self_signed([]).expect("a certificate");
    fs::write(directory.path().join("ca.crt"), ca.cert.pem()).expect("written");
    let file = directory.path().join("token");
    let config =
        Config { security_dir: Some(directory.path().to_owned()), ..config(&[&node.endpoint]) };

    fs::write(&file, "two secrets").expect("written");
    let message = Client::from_config(config.clone()).expect_err("invalid").message;
    assert!(
        message.contains(&*file.to_string_lossy()) && !message.contains("secrets"),
        "{message}"
    );

    fs::write(&file, "first").expect("written");
    let client = Client::from_config(config).expect("valid");
    for (content, sent) in [
        ("first", "first"),
        ("second\n", "second"),
        ("", "second"),
        ("a b", "second"),
        ("third", "third"),
    ] {
        fs::write(&file, content).expect("written");
        skip(Duration::from_secs(1)).await;
        client.get(get("k")).await.expect("read");
        assert_eq!(node.take("Get")[0].headers["authorization"], format!("Bearer {sent}"));
        assert!(!format!("{client:?}").contains(sent));
    }
}

/// The constructor opens no connection.
#[test]
fn token_needs_tls_or_loopback() {
    for (endpoint, is_allowed) in
        [("http://localhost:1", true), ("http://[::1]:1", true), ("http://kv.invalid:1", false)]
    {
        let endpoint = endpoint.parse().expect("an endpoint");
        let config = Config { token: Some("secret".to_owned()), ..config(&[&endpoint]) };
        assert_eq!(Client::from_config(config).is_ok(), is_allowed, "{endpoint}");
    }
}
