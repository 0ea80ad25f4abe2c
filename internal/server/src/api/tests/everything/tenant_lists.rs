//! ListQuotas and ListTenants name a tenant only to users who may read its keys.

use super::client::Client;
use super::liveness::on_shape;
use super::workloads::requests::{batch, keys};
use crate::access::Role;
use crate::node::sim::{Shape, shape};
use crate::proto::v1::{ListQuotasRequest, ListTenantsRequest, SetQuotaRequest};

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
            let mut request = SetQuotaRequest::default();
            request.prefix = prefix.map(str::to_owned);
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
