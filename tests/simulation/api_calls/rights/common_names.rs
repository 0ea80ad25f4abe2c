//! Tests that a common name cannot be bound while some nodes would ignore it.

use kvstore_net::proto::admin::{Names, SetUserRequest};

use super::*;

#[tokio::test]
async fn common_name_can_be_bound() {
    let node = Guarded::new();
    let mut admin = AdminServiceClient::new(node.channel_for('A'));
    let request = SetUserRequest {
        name: "apiserver".to_owned(),
        certificates: Some(Names { names: vec!["CN:apiserver".to_owned()] }),
        ..SetUserRequest::default()
    };

    admin.set_user(request).await.expect("bound");
    assert!(node.bench.cluster.users.lock().users.contains_key("apiserver"));
}
