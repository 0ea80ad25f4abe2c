//! Tests of access rules that the matrix cannot express: ranges, streams, lockout and rate limits.

use super::*;

#[tokio::test]
async fn delete_range_requires_write_permission_on_the_entire_range() {
    let node = Guarded::new();
    let mut admin = KvServiceClient::new(node.channel_for('A'));
    for key in ["a/1", "a/2", "b/1"] {
        admin.put(put(key)).await.expect("stored");
    }
    let delete = async |letter, start: &str, end: &str| {
        let (start_key, end_key) = (start.to_owned(), end.to_owned());
        let range = DeleteRangeRequest { start_key, end_key, all: true, ..Default::default() };
        KvServiceClient::new(node.channel_for(letter)).delete_range(range).await
    };
    for (start, end) in [("", ""), ("a/", ""), ("a/", "a1"), ("a", "a/2")] {
        let refused = delete('W', start, end).await.expect_err("there are other keys");
        assert_eq!(refused.code(), Code::PermissionDenied, "{start} {end}");
        assert!(refused.message().contains("nothing was deleted"), "{}", refused.message());
    }
    assert_eq!(delete('W', "a/", "a0").await.expect("its own").into_inner().deleted, 2);
    assert_eq!(delete('A', "", "").await.expect("an admin").into_inner().deleted, 1);
}

#[tokio::test]
async fn page_token_gives_no_rights() {
    let node = Guarded::new();
    let mut admin = KvServiceClient::new(node.channel_for('A'));
    for key in ["a/1", "a/2", "b/1", "b/2"] {
        admin.put(put(key)).await.expect("stored");
    }
    let all = RangeRequest { limit: Some(3), ..RangeRequest::default() };
    let page = admin.range(all.clone()).await.expect("an admin").into_inner();
    let page_token = page.next_page_token;
    let mut other = KvServiceClient::new(node.channel_for('P'));
    let resumed = RangeRequest { page_token, ..all };
    let refused = other.range(resumed).await.expect_err("the range goes beyond the prefix");
    assert_eq!(refused.code(), Code::PermissionDenied);
    let own = RangeRequest { prefix: Some("b/".to_owned()), ..RangeRequest::default() };
    assert_eq!(other.range(own).await.expect("its own").into_inner().items.len(), 2);
}

#[tokio::test]
async fn revoked_token_ends_scan_and_session() {
    let node = Guarded::new();
    let mut admin = KvServiceClient::new(node.channel_for('A'));
    for number in 0..3_000 {
        admin.put(put(&format!("a/{number}"))).await.expect("stored");
    }
    let mut reader = KvServiceClient::new(node.channel_for('R'));
    let prefix = Some("a/".to_owned());
    let scan = reader.scan(ScanRequest { prefix, ..ScanRequest::default() }).await;
    let mut scan = scan.expect("a reader").into_inner();
    assert!(scan.message().await.expect("an item").is_some());
    let (sender, requests) = futures::channel::mpsc::channel(1);
    let session = reader.session(requests).await.expect("a reader");
    let (mut sender, mut session) = (sender, session.into_inner());
    let mut ask = async || {
        let operation = Some(Operation::Get(get("a/1")));
        sender.try_send(SessionRequest { id: 1, operation }).expect("there is room");
        session.message().await.expect("the stream stays open").expect("an answer").result
    };
    assert!(matches!(ask().await, Some(session_response::Result::Get(_))));
    let mut operator = AdminServiceClient::new(node.channel_for('A'));
    let revoke = admin::DeleteUserRequest { name: "user-R".to_owned(), force: false };
    assert!(operator.delete_user(revoke).await.expect("an admin").into_inner().deleted);
    match ask().await {
        Some(session_response::Result::Status(status)) => assert_eq!(status.code, 16),
        other => panic!("{other:?}"),
    }
    let mut items = 0;
    let end = loop {
        match scan.message().await {
            Ok(item) => assert!(item.is_some(), "the scan completed despite the revocation"),
            Err(status) => break status,
        }
        items += 1;
    };
    assert_eq!(end.code(), Code::Unauthenticated);
    assert!(items < 2_999, "{items} items came after the first");
}

#[tokio::test]
async fn operator_gets_in_when_everybody_is_locked_out() {
    let node = Guarded::new();
    node.bench.cluster.access.trust(Secrets::new(["hunter2"]));
    let mut client = AdminServiceClient::new(node.channel_for('A'));
    for name in ["admin", "user-A", "user-e"] {
        let delete = admin::DeleteUserRequest { name: name.to_owned(), force: true };
        if let Err(status) = client.delete_user(delete).await {
            // The previous call may have deleted the user that this client authenticates as.
            assert_eq!(status.code(), Code::Unauthenticated);
        }
    }
    let status = client.get_access(admin::GetAccessRequest {}).await.expect_err("locked out");
    assert_eq!(status.code(), Code::Unauthenticated);
    let proof = make_proof("hunter2", &[7; 32]);
    let operator = Credentials { secret: Some(proof), connection: connection(None) };
    let mut operator = AdminServiceClient::new(node.channel_with(operator));
    let who = operator.who_am_i(admin::WhoAmIRequest {}).await.expect("the operator");
    assert_eq!(who.into_inner().user, "operator");
    let roles = Some(admin::Names { names: vec!["admin".to_owned()] });
    let user = admin::SetUserRequest { name: "ada".to_owned(), roles, ..Default::default() };
    operator.set_user(user).await.expect("the operator may do everything");
    let named = Credentials { secret: None, connection: connection(Some("URI:kvstore:user:ada")) };
    let mut ada = AdminServiceClient::new(node.channel_with(named));
    let users = ada.get_access(admin::GetAccessRequest {}).await.expect("an admin").into_inner();
    let changed = users.users.iter().find(|user| user.name == "ada").expect("she is there");
    assert_eq!(changed.changed.as_ref().expect("recorded").by, "operator");
}

#[tokio::test]
async fn user_over_its_rate_limit_is_throttled() {
    let node = Guarded::new();
    let mut admin = AdminServiceClient::new(node.channel_for('A'));
    let name = "user-R".to_owned();
    let slow = admin::SetUserRequest { name, rate: Some(2), ..Default::default() };
    admin.set_user(slow).await.expect("an admin");
    let mut reader = KvServiceClient::new(node.channel_for('R'));
    let mut refused = None;
    for _ in 0..3 {
        let status = reader.get(get("a/1")).await.expect_err("there is no such key");
        refused = Some(status).filter(|status| status.code() != Code::NotFound);
    }
    let refused = refused.expect("the third call is one too many");
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused:?}");
    KvServiceClient::new(node.channel_for('W'))
        .put(put("a/1"))
        .await
        .expect("other users are unaffected");
}

#[tokio::test]
async fn rate_limit_counts_the_calls_of_a_pipeline_but_not_the_pipeline() {
    let node = Guarded::new();
    let mut admin = AdminServiceClient::new(node.channel_for('A'));
    let name = "user-R".to_owned();
    let slow = admin::SetUserRequest { name, rate: Some(2), ..Default::default() };
    admin.set_user(slow).await.expect("an admin");

    let call = ("Get", prost::Message::encode_to_vec(&get("a/1")));
    let codes = node.pipeline('R', vec![call; 3]).await;
    assert_eq!(codes, [Code::NotFound, Code::NotFound, Code::ResourceExhausted]);
}

#[tokio::test]
async fn writer_learns_versions_and_no_values() {
    let node = Guarded::new();
    let put = |tag: &str| {
        let request = Request::put("/api/v1/json/a/1").header(header::IF_MATCH, tag);
        request.body(tonic::body::Body::new("2".to_owned())).expect("a request")
    };
    let mut writer = node.channel_for('W');
    let absent = writer.call(put("\"7\", \"8\"")).await.expect("it always answers");
    assert_eq!(absent.status(), StatusCode::PRECONDITION_FAILED, "it may know that");
    let mut other = node.channel_for('P');
    let refused = other.call(put("\"7\", \"8\"")).await.expect("it always answers");
    assert_eq!(refused.status(), StatusCode::FORBIDDEN);
}
