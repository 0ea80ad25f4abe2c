//! Who may use feeds and queues, and that the workers of different nodes do not race.

use std::cell::Cell;

use futures::future::try_join_all;
use kvstore_core::access::Role;
use kvstore_core::error::Reason;
use kvstore_net::proto::v1::{
    AcknowledgeFeedRequest, ClaimJobsRequest, CreateFeedRequest, EnqueueOperation,
    GrantLeaseRequest, ListFeedsRequest, Operation, RangeRequest, ReadFeedRequest,
    RetryDeadJobsRequest, TxnRequest, operation,
};
use kvstore_simulator::{Shape, shape};

use super::client::{Client, Request};
use super::liveness::on_shape;
use super::workloads::requests::{put, txn};

fn role(read: &[&str], write: &[&str]) -> Role {
    let owned = |prefixes: &[&str]| prefixes.iter().map(|it| (*it).to_owned()).collect();
    Role { read: owned(read), write: owned(write), ..Role::default() }
}

async fn is_denied(client: &Client<'_>, request: impl Request) -> bool {
    client.send_until_ok_or(request, &[Reason::NotAllowed]).await.expect("a response").is_none()
}

fn enqueue(queue: &str, jobs: u32) -> TxnRequest {
    txn((0..jobs).map(|number| {
        let (queue, value) = (queue.to_owned(), number.to_string());
        let job = EnqueueOperation { queue, value, ..EnqueueOperation::default() };
        Operation { kind: Some(operation::Kind::Enqueue(job)) }
    }))
}

fn claim(queue: &str) -> ClaimJobsRequest {
    ClaimJobsRequest { queue: queue.to_owned(), limit: Some(1), ttl: Some(600), wait: Some(1) }
}

#[test]
fn only_the_named_reader_consumes_a_feed() {
    let result = on_shape(Shape { founders: 3, groups: 4, ..shape() }, 0, async |admin, _| {
        let (name, prefix, user) = ("f".to_owned(), Some("secret/".to_owned()), "ada".to_owned());
        admin.send_until_ok(CreateFeedRequest { name, prefix, user, ..Default::default() }).await?;
        admin.send_until_ok(put("secret/1", 1)).await?;

        // A long poll would look up these users, which the simulated nodes do not know.
        let ada = admin.with_role("ada", Some(role(&["secret/"], &["own/"])));
        let lease = admin.send_until_ok(GrantLeaseRequest { ttl: 600, request_id: None }).await?.id;
        let read = ReadFeedRequest { name: "f".to_owned(), lease, wait: Some(5) };
        let mut token = String::new();
        while token.is_empty() {
            token = admin.send_until_ok(read.clone()).await?.token;
        }
        let acknowledge = AcknowledgeFeedRequest { name: "f".to_owned(), lease, token };
        assert!(!is_denied(&ada, acknowledge.clone()).await);

        let bob = admin.with_role("bob", Some(role(&["secret/"], &["own/"])));
        assert!(is_denied(&bob, acknowledge.clone()).await);
        assert!(bob.send_until_ok(ListFeedsRequest {}).await?.feeds.is_empty());

        let demoted = admin.with_role("ada", Some(role(&[".", ".feeds/"], &["own/"])));
        assert!(is_denied(&demoted, acknowledge).await);
        assert_eq!(demoted.send_until_ok(ListFeedsRequest {}).await?.feeds[0].prefix, None);
        let copies = RangeRequest { prefix: Some(".feeds/".to_owned()), ..Default::default() };
        assert!(is_denied(&demoted, copies).await);
        Ok(())
    });
    assert_eq!(result, Ok(()));
}

#[test]
fn producer_cannot_read_jobs_or_use_another_queue() {
    let result = on_shape(Shape { founders: 3, groups: 4, ..shape() }, 0, async |admin, _| {
        let producer = admin.with_role("ada", Some(role(&[], &[".queues/a/"])));
        assert!(!is_denied(&producer, enqueue("a", 1)).await);
        assert!(is_denied(&producer, enqueue("ab", 1)).await);
        assert!(is_denied(&producer, claim("a")).await);

        let worker = admin.with_role("bob", Some(role(&[".queues/a/"], &[".queues/a/"])));
        let retry = RetryDeadJobsRequest { queue: "a".to_owned(), ..Default::default() };
        assert!(!is_denied(&worker, retry).await);
        assert!(is_denied(&worker, claim("ab")).await);
        Ok(())
    });
    assert_eq!(result, Ok(()));
}

/// Two of the five nodes have no replica of the shard that hands out the jobs.
#[test]
fn each_job_is_offered_once_to_the_workers_of_all_nodes() {
    let result = on_shape(Shape { founders: 5, groups: 4, ..shape() }, 0, async |client, _| {
        let request = TxnRequest { request_id: Some("jobs".to_owned()), ..enqueue("a", 700) };
        client.send_until_ok(request).await?;

        let queue = kvstore_db::router::Name::new("a", "queue").expect("valid");
        let offered = Cell::new(0);
        let worker = async || {
            while offered.get() < 700 {
                let offers = async || {
                    client
                        .call(async |at, call| {
                            at.router.queues().offers(&queue, (9, 1 << 20), call.deadline).await
                        })
                        .await
                };
                offered.set(offered.get() + client.until_ok("offers", offers).await?.len());
            }
            Ok::<_, String>(())
        };
        try_join_all((0..10).map(|_| worker())).await?;

        assert_eq!(offered.get(), 700);
        Ok(())
    });
    assert_eq!(result, Ok(()));
}
