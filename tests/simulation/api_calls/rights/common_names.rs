//! Tests that a common name cannot be bound while some nodes would ignore it.

use kvstore_net::proto::admin::{Names, SetUserRequest};

use super::*;

#[tokio::test]
async fn binding_a_common_name_needs_cluster_version_5() {
    let node = Guarded::new();
    let mut admin = AdminServiceClient::new(node.channel_for('A'));
    let request = SetUserRequest {
        name: "apiserver".to_owned(),
        certificates: Some(Names { names: vec!["CN:apiserver".to_owned()] }),
        ..SetUserRequest::default()
    };

    for (version, is_bound) in [(4, false), (5, true)] {
        Arc::make_mut(&mut node.bench.cluster.ring.lock()).cluster_version = version;
        assert_eq!(admin.set_user(request.clone()).await.is_ok(), is_bound);
        assert_eq!(node.bench.cluster.users.lock().users.contains_key("apiserver"), is_bound);
    }
}
