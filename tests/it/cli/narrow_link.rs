//! Runs the CLI through a proxy that limits the bandwidth to its node.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use crate::support::cli::{kvstore, program, run};
use crate::support::node::TestNode;

/// 1 Mbit/s for each connection and direction.
const BYTES_PER_SECOND: u32 = 125_000;

async fn relay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
    let mut buffer = vec![0; 16 << 10];
    while let Ok(bytes @ 1..) = from.read(&mut buffer).await {
        sleep(Duration::from_secs(bytes as u64) / BYTES_PER_SECOND).await;
        if to.write_all(&buffer[..bytes]).await.is_err() {
            return;
        }
    }
}

/// Starts a proxy for `node`, and returns its address.
async fn proxy(node: &TestNode) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    let upstream = node.grpc_url().replace("http://", "");

    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let server = TcpStream::connect(&upstream).await.expect("the node listens");
            let (from_client, to_client) = client.into_split();
            let (from_server, to_server) = server.into_split();
            tokio::spawn(relay(from_client, to_server));
            tokio::spawn(relay(from_server, to_client));
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfers_outlast_the_default_timeout_but_not_an_explicit_one() {
    let node = TestNode::start().await;
    // With two endpoints, a scan must not mistake the slow link for a frozen node.
    let endpoints = [proxy(&node).await, proxy(&node).await].join(",");

    // The value needs six seconds.
    let value = format!("\"{}\"", "x".repeat(750_000));
    let entry = format!(r#"{{"key":"large","value":{value}}}"#);
    assert_eq!(kvstore(&node, &["batch"], entry.as_bytes()).code, 0);

    let commands = [
        ("put other -", value.as_str()),
        ("batch", entry.as_str()),
        ("get large", ""),
        ("range --prefix large", ""),
        ("scan --prefix large", ""),
    ];
    let cli = |line: &str, input: &str| {
        let mut command = program();
        command.env_remove("KVSTORE_TIMEOUT").env("KVSTORE_ENDPOINTS", &endpoints);
        run(command.args(line.split(' ')), input.as_bytes())
    };
    std::thread::scope(|scope| {
        for (line, input) in commands {
            scope.spawn(move || {
                let ended = cli(line, input);
                assert_eq!(ended.code, 0, "{line}: {}", ended.err);
            });
            scope.spawn(move || {
                let error = cli(&format!("{line} --timeout 2s"), input).err;
                let reasons = ["DEADLINE_EXCEEDED", "OUTCOME_UNKNOWN"];
                assert!(reasons.iter().any(|reason| error.contains(reason)), "{line}: {error}");
            });
        }
    });
}
