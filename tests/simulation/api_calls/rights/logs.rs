//! Tests that denials are audited, and that logs and responses contain no secrets.

use super::matrix::PATHS;
use super::*;

#[tokio::test]
async fn responses_and_logs_contain_no_secrets() {
    let node = Guarded::new();
    let log = Log::default();
    let lines = log.clone();
    let subscriber =
        tracing_subscriber::fmt().with_ansi(false).with_max_level(tracing::Level::TRACE);
    let subscriber = subscriber.with_writer(move || lines.clone()).finish();
    let _guard = capture_with(subscriber);
    let mut responses = String::new();
    for letter in CALLERS.chars() {
        for (method, _, target, body, _) in PATHS {
            let request = Request::builder().method(method).uri(target);
            let request = request.body(tonic::body::Body::new(body.to_owned())).expect("legal");
            let answer = node.channel_for(letter).call(request).await.expect("it always answers");
            write!(responses, "{:?}", answer.headers()).expect("writing to a String cannot fail");
            let body = answer.into_body().collect().await.expect("a body").to_bytes();
            responses.push_str(&String::from_utf8_lossy(&body));
        }
    }
    let mut admin = AdminServiceClient::new(node.channel_for('A'));
    let users = admin.get_access(admin::GetAccessRequest {}).await.expect("an admin");
    write!(responses, "{users:?}").expect("writing to a String cannot fail");
    let who = admin.who_am_i(admin::WhoAmIRequest {}).await.expect("an admin");
    write!(responses, "{who:?}").expect("writing to a String cannot fail");
    let log = String::from_utf8_lossy(&log.0.lock()).into_owned();
    assert!(log.contains("BAD_CREDENTIAL") && log.contains("user-P"), "refusals are logged: {log}");
    let audited = log.lines().filter(|line| line.contains("INFO audit"));
    assert!(audited.clone().count() > 2 && audited.clone().all(|line| !line.contains("a/1")));
    for secret in node.callers.values().filter_map(|shows| shows.secret.as_deref()) {
        assert!(!responses.contains(secret) && !log.contains(secret), "{secret}");
    }
}

#[tokio::test]
async fn refusals_are_audited_with_id_and_hash_of_the_key() {
    let node = Guarded::new();
    let log = Log::default();
    let lines = log.clone();
    let subscriber = tracing_subscriber::fmt().with_ansi(false);
    let subscriber = subscriber.with_writer(move || lines.clone()).finish();
    let _guard = capture_with(subscriber);
    let batch = BatchGetRequest { keys: vec!["b/1".into(), "a/1".into()], ..Default::default() };
    for (letter, target, body) in [
        ('P', "/api/v1/kv/a%2F1", String::new()),
        ('W', "/api/v1/json/a/1", String::new()),
        ('O', "/api/v1/kv/batch-get", r#"{"keys": ["a/1"]}"#.to_owned()),
    ] {
        let method = if body.is_empty() { "GET" } else { "POST" };
        let request = Request::builder().method(method).uri(target);
        let request = request.header("x-request-id", format!("id-of-{letter}"));
        let request = request.body(tonic::body::Body::new(body)).expect("legal");
        let answer = node.channel_for(letter).call(request).await.expect("it always answers");
        assert_eq!(answer.status(), StatusCode::FORBIDDEN, "{target}");
    }
    // Use a different caller, whose denials are not rate-limited yet.
    let named =
        Credentials { secret: None, connection: connection(Some("URI:kvstore:user:user-P")) };
    let mut other = KvServiceClient::new(node.channel_with(named));
    other.batch_get(batch).await.expect_err("one of the keys has another prefix");
    let log = String::from_utf8_lossy(&log.0.lock()).into_owned();
    let hash = kvstore_core::access::hash_of_key(b"a/1");
    assert_eq!(log.matches(&format!("key_hash=\"{hash}\"")).count(), 4, "{log}");
    for letter in "PWO".chars() {
        assert!(log.contains(&format!("x_request_id=\"id-of-{letter}\"")), "{log}");
    }
}

#[tokio::test]
async fn backup_calls_are_audited() {
    let node = Guarded::new();
    let log = Log::default();
    let lines = log.clone();
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(move || lines.clone());
    let _guard = capture_with(subscriber.finish());
    for letter in "AO".chars() {
        let mut client = AdminServiceClient::new(node.channel_for(letter));
        client.start_backup(admin::StartBackupRequest {}).await.expect_err("no target");
        client.list_backups(admin::ListBackupsRequest::default()).await.expect_err("no node");
    }
    let log = String::from_utf8_lossy(&log.0.lock()).into_owned();
    for action in ["StartBackup", "ListBackups"] {
        assert_eq!(log.matches(&format!("action=\"{action}\"")).count(), 2, "{log}");
    }
    assert!(log.contains("resource=\"cluster\""), "{log}");
}

#[tokio::test]
async fn range_delete_is_audited_if_its_client_disconnects() {
    let node = Guarded::new();
    let log = Log::default();
    let lines = log.clone();
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(move || lines.clone());
    let _guard = capture_with(subscriber.finish());
    node.bench.kv().put(put("a/1")).await.expect("stored");

    // Disconnect at the call's first wait, which is for the shard's commit thread.
    let mut client = KvServiceClient::new(node.channel_for('W'));
    let request = DeleteRangeRequest { prefix: Some("a/".to_owned()), ..Default::default() };
    let mut call = Box::pin(client.delete_range(request));
    let result = if futures::poll!(&mut call).is_pending() { "Cancelled" } else { "Ok" };
    drop(call);

    let log = String::from_utf8_lossy(&log.0.lock()).into_owned();
    let entry = log.lines().find(|line| line.contains("action=\"DeleteRange\"")).expect("an entry");
    for field in [r#"user="user-W""#, r#"prefix \"a/\""#, &format!("result={result:?}")] {
        assert!(entry.contains(field), "{entry}");
    }
}
