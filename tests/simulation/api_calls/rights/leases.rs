//! Tests the ownership of leases, their listing, and the validation of lease requests.

use kvstore_net::proto::admin::{DeleteUserRequest, Names, SetUserRequest};
use kvstore_net::proto::v1::{
    GetLeaseRequest, GrantLeaseRequest, ListLeasesRequest, RenewLeasesRequest, RevokeLeaseRequest,
};

use super::*;

type Client = KvServiceClient<CallerChannel>;

async fn grant(client: &mut Client) -> u64 {
    let granted = client.grant_lease(GrantLeaseRequest { ttl: 600, request_id: None }).await;
    granted.expect("granted").into_inner().id
}

fn leased_put(key: String, id: u64) -> PutRequest {
    let content = Some(put_request::Content::Value("1".to_owned()));
    PutRequest { key, content, lease: Some(id), ..PutRequest::default() }
}

fn code<T>(result: Result<T, tonic::Status>) -> Code {
    result.map_or_else(|status| status.code(), |_| Code::Ok)
}

#[tokio::test]
async fn only_the_owner_and_administrators_may_use_a_lease() {
    let node = Guarded::new();
    let [mut owner, mut other, mut admin] =
        ['W', 'P', 'A'].map(|it| Client::new(node.channel_for(it)));
    let id = grant(&mut owner).await;
    // The keys are spread over the home and the other shards.
    for number in 0..16 {
        owner.put(leased_put(format!("a/{number}"), id)).await.expect("stored");
        let denied = other.put(leased_put(format!("b/{number}"), id)).await;
        assert_eq!(code(denied), Code::PermissionDenied);
    }
    let (get, renew) =
        (GetLeaseRequest { id, keys: true }, RenewLeasesRequest { ids: vec![id, 7] });
    assert_eq!(code(other.get_lease(get).await), Code::PermissionDenied);
    assert_eq!(code(other.renew_leases(renew.clone()).await), Code::PermissionDenied);
    assert_eq!(code(other.revoke_lease(RevokeLeaseRequest { id }).await), Code::PermissionDenied);

    assert_eq!(owner.renew_leases(renew).await.expect("renews").into_inner().ended, [7]);
    let lease = owner.get_lease(get).await.expect("live").into_inner();
    assert_eq!((lease.granted_ttl, lease.owner.as_str()), (600, "user-W"));
    assert!((500..=600).contains(&lease.ttl));
    assert!(lease.keys.is_empty(), "the owner may not read the keys");
    assert_eq!(admin.get_lease(get).await.expect("live").into_inner().keys.len(), 16);
    admin.revoke_lease(RevokeLeaseRequest { id }).await.expect("revokes");
    assert_eq!(code(owner.get_lease(get).await), Code::NotFound);
}

#[tokio::test]
async fn users_list_their_own_leases_in_pages() {
    let node = Guarded::new();
    let [mut owner, mut other, admin] = ['W', 'P', 'A'].map(|it| Client::new(node.channel_for(it)));
    let (mut own, mut all) = (Vec::new(), Vec::new());
    for _ in 0..9 {
        own.push(grant(&mut owner).await);
        all.push(grant(&mut other).await);
    }
    all.extend(&own);
    for (mut client, mut expected) in [(owner, own), (admin, all)] {
        let (mut listed, mut page_token) = (Vec::new(), String::new());
        for _ in 0..expected.len().div_ceil(2) {
            let page = client.list_leases(ListLeasesRequest { limit: Some(2), page_token }).await;
            let page = page.expect("lists").into_inner();
            listed.extend(page.leases.iter().map(|lease| lease.id));
            page_token = page.next_page_token;
        }
        expected.sort_unstable();
        assert_eq!((listed, page_token), (expected, String::new()));
    }
}

#[tokio::test]
async fn invalid_lease_requests_are_rejected() {
    let node = Guarded::new();
    let mut client = Client::new(node.channel_for('A'));
    let list = ListLeasesRequest { limit: None, page_token: "x".to_owned() };
    let codes = [
        code(client.grant_lease(GrantLeaseRequest::default()).await),
        code(client.renew_leases(RenewLeasesRequest { ids: vec![0] }).await),
        code(client.renew_leases(RenewLeasesRequest { ids: vec![1; 10_001] }).await),
        code(client.revoke_lease(RevokeLeaseRequest::default()).await),
        code(client.list_leases(list).await),
    ];
    assert_eq!(codes, [Code::InvalidArgument; 5]);
}

/// Creates or updates the user of caller W, with the permissions for another prefix.
async fn set_writer(node: &Guarded) -> Result<(), tonic::Status> {
    let name = "user-W".to_owned();
    let roles = Some(Names { names: vec!["b-user".to_owned()] });
    let request = SetUserRequest { name: name.clone(), roles, ..SetUserRequest::default() };
    AdminServiceClient::new(node.channel_for('A')).set_user(request).await?;

    let hash = TokenHash::of(node.callers[&'W'].secret.as_ref().expect("a token"));
    let token = Token { user: name, ..Token::default() };
    let add: UserMutation =
        Box::new(move |users| users.add_token(hash, token.clone()).map(|()| true));
    node.bench.cluster.change_users(add).await.expect("the user exists");
    Ok(())
}

async fn delete_writer(node: &Guarded) {
    let request = DeleteUserRequest { name: "user-W".to_owned(), force: false };
    AdminServiceClient::new(node.channel_for('A')).delete_user(request).await.expect("deletes");
}

#[tokio::test]
async fn recreated_user_inherits_neither_leases_nor_request_ids() {
    let node = Guarded::new();
    let mut client = Client::new(node.channel_for('W'));
    let request = GrantLeaseRequest { ttl: 600, request_id: Some("same".to_owned()) };
    let mut id = client.grant_lease(request.clone()).await.expect("granted").into_inner().id;

    for _ in 0..2 {
        // An edit does not take a lease from its owner.
        let get = GetLeaseRequest { id, keys: false };
        set_writer(&node).await.expect("edits");
        assert_eq!(client.get_lease(get).await.expect("owned").into_inner().owner, "user-W");

        delete_writer(&node).await;
        set_writer(&node).await.expect("creates");
        let codes = [
            code(client.get_lease(get).await),
            code(client.put(leased_put("b/1".to_owned(), id)).await),
            code(client.renew_leases(RenewLeasesRequest { ids: vec![id] }).await),
            code(client.revoke_lease(RevokeLeaseRequest { id }).await),
        ];
        assert_eq!(codes, [Code::PermissionDenied; 4]);
        let listed = client.list_leases(ListLeasesRequest::default()).await.expect("lists");
        assert!(listed.into_inner().leases.is_empty());

        let own = client.grant_lease(request.clone()).await.expect("granted").into_inner().id;
        assert_ne!(own, id, "the grant was mistaken for a retry");
        id = own;
    }
}
