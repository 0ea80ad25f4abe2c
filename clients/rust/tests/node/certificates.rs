//! Calls and sessions follow a replaced certificate.

use std::fs;
use std::process::Command;

use kvstore_client::{ErrorKind, Result, TestServer};

use crate::{eventually, kind};

/// The node rejects the user of the second certificate, which makes the change visible.
#[tokio::test]
async fn calls_and_sessions_follow_the_certificate() -> Result<()> {
    let home = tempfile::tempdir().expect("a directory");
    let security = home.path().join("security");
    let created = Command::new(std::env::var("KVSTORE").unwrap_or_else(|_| "kvstore".to_owned()))
        .args(["cert", "create", "--user=admin", "--user=unknown", "n1=127.0.0.1", "--out"])
        .arg(&security)
        .output();
    assert!(created.expect("started").status.success());

    let install = |user| {
        for name in ["ca.crt", "tls.crt", "tls.key"] {
            fs::copy(security.join(user).join(name), home.path().join(name)).expect("copied");
        }
    };
    install("admin");
    let node = security.join("n1").display().to_string();
    let server = TestServer::builder().set("kvstore.security.dir", &node).start()?;
    let client = server.client_builder().security_dir(home.path()).build()?;
    let session = client.session().await?;

    install("unknown");
    eventually(async || Ok(client.get("a").await.is_err())).await;
    assert_eq!(kind(session.send(client.get("a")).await), ErrorKind::Unauthenticated);

    install("admin");
    eventually(async || Ok(client.get("a").await.is_ok())).await;
    session.send(client.put("a", &1)).await?.await?;
    session.close().await
}
