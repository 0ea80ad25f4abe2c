//! Tests conditional changes of users and roles, over REST and gRPC.

use super::*;

async fn send(node: &Guarded, method: &str, entry: &str, condition: (&str, &str)) -> StatusCode {
    let body = if method == "DELETE" { "" } else { "{}" };
    let request = Request::builder().method(method).uri(format!("/api/v1/access/{entry}"));
    let request = request.header(condition.0, condition.1);
    let request = request.body(tonic::body::Body::new(body.to_owned())).expect("a request");
    node.channel_for('A').call(request).await.expect("a response").status()
}

#[tokio::test]
async fn second_edit_of_one_revision_is_rejected() {
    let node = Guarded::new();
    for (method, entry) in [("PUT", "roles/a-reader"), ("PATCH", "users/user-R")] {
        let unchanged = ("if-match", "\"0\"");
        assert_eq!(send(&node, method, entry, unchanged).await, StatusCode::OK);

        let before = Arc::clone(&node.bench.cluster.users.lock());
        for method in [method, "DELETE"] {
            assert_eq!(
                send(&node, method, entry, unchanged).await,
                StatusCode::PRECONDITION_FAILED
            );
        }
        assert_eq!(*node.bench.cluster.users.lock(), before);
    }
}

#[tokio::test]
async fn entry_can_be_required_to_exist_or_not() {
    let node = Guarded::new();
    for (condition, expected) in [
        (("if-match", "yesterday"), StatusCode::BAD_REQUEST),
        (("if-match", "*"), StatusCode::PRECONDITION_FAILED),
        (("if-match", "\"0\""), StatusCode::PRECONDITION_FAILED),
        (("if-none-match", "*"), StatusCode::OK),
        (("if-none-match", "*"), StatusCode::PRECONDITION_FAILED),
        (("if-match", "*"), StatusCode::OK),
    ] {
        assert_eq!(send(&node, "PATCH", "users/new", condition).await, expected, "{condition:?}");
    }
}

#[tokio::test]
async fn revision_increases_even_if_the_clock_is_behind() {
    const FUTURE: u64 = 1 << 50;
    let node = Guarded::new();
    let users = &node.bench.cluster.users;
    Arc::make_mut(&mut users.lock()).users.get_mut("user-R").expect("a user").changed.at = FUTURE;
    let edit = || {
        let message = admin::SetUserRequest { name: "user-R".to_owned(), ..Default::default() };
        let mut request = tonic::Request::new(message);
        request.metadata_mut().insert("if-match", FUTURE.into());
        request
    };

    let mut client = AdminServiceClient::new(node.channel_for('A'));
    client.set_user(edit()).await.expect("the revision is current");
    let error = client.set_user(edit()).await.expect_err("the revision is outdated");
    assert!(error.message().contains(&format!("has revision {}", FUTURE + 1)), "{error}");
}
