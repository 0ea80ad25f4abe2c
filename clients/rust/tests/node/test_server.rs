//! The test server's isolation, errors and cleanup.

use std::io::{BufRead as _, BufReader};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

use kvstore_client::{ErrorKind, Result, TestServer};

use crate::{eventually, kind, setup};

#[tokio::test]
async fn servers_have_their_own_data_and_settings() -> Result<()> {
    let (other, key) = &setup();
    let server = TestServer::builder().set("kvstore.limits.value-size", 1024).start()?;

    let large = "x".repeat(2048);
    other.put(key, &large).await?;
    assert_eq!(server.client().get(key).await?, None);
    assert_eq!(kind(server.client().put(key, &large).await), ErrorKind::InvalidArgument);

    let directory = server.log_path().parent().expect("a directory").to_owned();
    assert!(directory.exists());
    drop(server);
    assert!(!directory.exists());
    Ok(())
}

#[test]
fn start_errors_name_the_cause() {
    for (builder, expected) in [
        (
            TestServer::builder().set("kvstore.limits.value-size", "many"),
            "kvstore.limits.value-size",
        ),
        (TestServer::builder().binary("/nonexistent/kvstore"), "set KVSTORE"),
        (TestServer::builder().binary("echo"), "instead of its addresses"),
    ] {
        let error = builder.start().expect_err("the start fails");
        assert!(error.message().contains(expected), "{error}");
    }
}

#[tokio::test]
async fn killed_test_leaves_no_server() -> Result<(), Box<dyn std::error::Error>> {
    if std::env::var_os("WAIT_TO_BE_KILLED").is_some() {
        let server = TestServer::start()?;
        server.client().put("k", &1).await?;
        eprintln!("{} {}", server.http_url(), server.log_path().display());
        std::io::stdin().read_line(&mut String::new())?;
        return Ok(());
    }

    let mut test = Command::new(std::env::current_exe()?)
        .args(["killed_test_leaves_no_server", "--nocapture"])
        .env("WAIT_TO_BE_KILLED", "1")
        // The server's client must ignore these variables.
        .envs([("KVSTORE_ENDPOINTS", "not an endpoint"), ("KVSTORE_SECURITY_DIR", "/nonexistent")])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    let mut line = String::new();
    BufReader::new(test.stderr.take().expect("a pipe")).read_line(&mut line)?;

    let (address, log) =
        line.strip_prefix("http://").and_then(|rest| rest.split_once(' ')).expect(&line);
    let directory = Path::new(log).parent().expect("a directory");
    assert!(directory.exists() && TcpStream::connect(address).is_ok());

    test.kill()?;
    test.wait()?;
    eventually(async || Ok(!directory.exists() && TcpStream::connect(address).is_err())).await;
    Ok(())
}
