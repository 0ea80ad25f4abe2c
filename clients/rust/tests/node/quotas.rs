//! A tenant that has reached its quota.

use kvstore_client::ErrorKind::QuotaExceeded;
use kvstore_client::Result;
use kvstore_client::proto::v1::{DeleteQuotaRequest, SetQuotaRequest};

use crate::{eventually, in_time, kind, setup};

#[tokio::test]
async fn every_kind_of_write_reports_the_quota() -> Result<()> {
    let (client, tenant) = setup();
    let fresh_key = || format!("{tenant}{}", rand::random::<u64>());

    let quota =
        SetQuotaRequest { prefix: Some(tenant.clone()), max_keys: Some(1), ..Default::default() };
    client.raw().set_quota(quota).await?;
    eventually(async || Ok(client.put(fresh_key(), &1).await.is_err())).await;

    let key = &fresh_key();
    let error = client.put(key, &1).await.expect_err("the tenant is full");
    assert_eq!(error.tenant(), Some(tenant.as_str()));

    assert_eq!(kind(client.batch_put([(key, 1)]).await), QuotaExceeded);
    assert_eq!(kind(client.transact(|t| async move { t.put(key, &1) }).await), QuotaExceeded);
    assert_eq!(kind(in_time(client.lock(key)).await), QuotaExceeded);

    let session = client.session().await?;
    assert_eq!(kind(session.send(client.put(key, &1)).await?.await), QuotaExceeded);

    let removal = DeleteQuotaRequest { prefix: Some(tenant), ..Default::default() };
    assert!(client.raw().delete_quota(removal).await?.deleted);
    Ok(())
}
