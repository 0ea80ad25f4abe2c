//! ListQuotas and ListTenants name a tenant only to users who may read its keys, and an error
//! reports the tenant's usage only to them.

use kvstore_core::access::Role;
use kvstore_core::error::{Error, Reason};
use kvstore_net::proto::v1::session_request::Operation;
use kvstore_net::proto::v1::session_response::Result as Response;
use kvstore_net::proto::v1::{
    BatchPutRequest, ListQuotasRequest, ListTenantsRequest, SetQuotaRequest,
};
use kvstore_simulator::{Shape, shape};
use tonic_types::RpcStatusExt as _;

use super::Check;
use super::client::{Client, Request};
use super::liveness::on_shape;
use super::workloads::requests::{add, batch, keys, put, txn};
use super::workloads::sessions::pipeline;

/// Lists the tenants in pages of one.
async fn tenants(client: &Client<'_>, prefix: &str) -> Vec<String> {
    let mut request = ListTenantsRequest::default();
    prefix.clone_into(&mut request.prefix);
    request.limit = Some(1);

    let mut listed = Vec::new();
    loop {
        let page = client.send_until_ok(request.clone()).await.expect("a page");
        assert!(page.tenants.len() <= 1);
        listed.extend(page.tenants.iter().map(|it| format!("{} {}", it.prefix, it.keys)));
        if page.next_page_token.is_empty() {
            return listed;
        }
        request.page_token = page.next_page_token;
    }
}

#[test]
fn users_see_only_the_tenants_that_they_may_read() {
    let shape = Shape { founders: 3, replication_factor: 1, groups: 4, ..shape() };
    let result = on_shape(shape, 0, async |admin, _| {
        for (prefix, pattern) in [(None, "t/*/"), (Some("t/"), ""), (Some("t/b/"), "")] {
            let mut request =
                SetQuotaRequest { prefix: prefix.map(str::to_owned), ..Default::default() };
            pattern.clone_into(&mut request.pattern);
            request.max_keys = Some(100);
            while !admin.send_until_ok(request.clone()).await?.quota.is_some_and(|it| it.ready) {
                admin.world.sleep_ms(100..200).await;
            }
        }
        for (tenant, count) in [("t/a/", 1), ("t/b/", 9), ("t/c/", 2), ("t/d/", 7)] {
            let keys = keys(tenant, count);
            admin.send_until_ok(batch(&keys, 1, None)).await?;
            admin.read_keys(&keys).await?;
        }
        assert_eq!(tenants(admin, "").await, ["t/ 19", "t/a/ 1", "t/b/ 9", "t/c/ 2", "t/d/ 7"]);

        let read = ["t/a/", "t/c/0", "t/d"].map(str::to_owned).into();
        let reader = admin.with_role("ada", Some(Role { read, ..Role::default() }));
        assert_eq!(tenants(&reader, "").await, ["t/a/ 1", "t/d/ 7"]);
        assert_eq!(tenants(&reader, "t/d/").await, ["t/d/ 7"]);
        assert!(tenants(&reader, "t/b/").await.is_empty());

        let quotas = reader.send_until_ok(ListQuotasRequest::default()).await?.quotas;
        let names: Vec<_> = quotas.into_iter().map(|it| it.prefix.unwrap_or(it.pattern)).collect();
        assert_eq!(names, ["t/", "t/*/"]);

        let writer =
            admin.with_role("bob", Some(Role { write: vec!["t/".into()], ..Role::default() }));
        assert!(tenants(&writer, "").await.is_empty());
        assert!(writer.send_until_ok(ListQuotasRequest::default()).await?.quotas.is_empty());
        Ok(())
    });
    assert_eq!(result, Ok(()));
}

fn metadata<'a>(error: &'a Error, name: &str) -> Option<&'a str> {
    error.metadata().iter().find(|(own, _)| *own == name).map(|(_, value)| value.as_str())
}

/// Sends `request` until its error names a full tenant.
async fn rejection(client: &Client<'_>, request: impl Request) -> Check<Error> {
    let attempt = async || match client.send(request.clone()).await {
        Err(error) if metadata(&error, "tenant").is_some() => Ok(error),
        Err(error) => Err(error),
        Ok(_) => Err(Error::new(Reason::NotServing, "the write was accepted")),
    };
    client.until_ok(&request, attempt).await
}

#[test]
fn errors_report_usage_only_to_readers_of_the_whole_tenant() {
    let shape = Shape { founders: 3, replication_factor: 1, groups: 4, ..shape() };
    let result = on_shape(shape, 0, async |admin, _| {
        admin.send_until_ok(batch(&keys("t/b/", 37), 1, None)).await?;
        let request = SetQuotaRequest {
            prefix: Some("t/".to_owned()),
            max_keys: Some(2),
            ..Default::default()
        };
        while !admin.send_until_ok(request.clone()).await?.quota.is_some_and(|it| it.ready) {
            admin.world.sleep_ms(100..200).await;
        }
        admin.world.sleep_ms(2_000..2_100).await;

        let mut mixed = keys("u/", 20);
        mixed.push("t/a/1".to_owned());
        for (read, used) in [("t/", Some("37")), ("t/a/", None)] {
            let write = ["t/a/", "u/"].map(str::to_owned).into();
            let role = Role { read: vec![read.to_owned()], write, ..Role::default() };
            let user = admin.with_role("ada", Some(role));
            let per_shard = BatchPutRequest { per_shard: true, ..batch(&mixed, 1, None) };

            for (error, reason) in [
                (rejection(&user, put("t/a/1", 1)).await?, Reason::Quota),
                (rejection(&user, txn([add("t/a/1", 1)])).await?, Reason::Quota),
                (rejection(&user, batch(&mixed, 1, None)).await?, Reason::Quota),
                (rejection(&user, per_shard).await?, Reason::OutcomeUnknown),
            ] {
                assert_eq!(error.reason(), reason, "{error:?}");
                assert_eq!(metadata(&error, "used"), used, "{error:?}");
                assert!(!error.message().contains("37"), "{error:?}");
            }
        }

        let responses = pipeline(admin, &[Operation::Put(put("t/a/1", 1))]).await;
        let Some(Response::Status(status)) = responses.get(&0) else {
            return Err(format!("the session's put was not rejected: {responses:?}"));
        };
        let info = status.get_details_error_info().expect("every error has details");
        assert_eq!(info.metadata.get("used").map(String::as_str), Some("37"));
        Ok(())
    });
    assert_eq!(result, Ok(()));
}
