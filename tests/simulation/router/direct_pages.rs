//! Compares the fast path of range reads with the general path, for typed and encoded items.

use kvstore_core::command::{LeaseRef, LeaseUser, Operation, Update};
use kvstore_net::proto::v1::{self, RangeResponse};
use prost::Message as _;

use super::harness::always;
use super::pages::Asked;
use super::*;

/// Stores documents that use every field of an item, with lengths around the varint boundaries.
async fn store_documents(bench: &Bench) {
    for length in (100..130).chain([0, 20_000]) {
        bench.put(&format!("text/{length}"), &format!("{:?}", "x".repeat(length))).await;
    }

    let ttl = TtlSeconds::new(300).expect("positive");
    let puts = [
        put("é", "\"ü\""),
        Put { ttl: Some(ttl), ..put("expiring", "1") },
        Put { value: Value::Raw(Vec::new().into()), ..put("empty", "") },
        Put { value: Value::Raw(vec![0xff, 0].into()), ..put("raw", "") },
        Put { value: Value::Json(vec![b'"', 0xff, b'"'].into()), ..put("invalid", "") },
    ];
    for put in puts {
        bench.try_put(put).await.expect("stored");
    }

    let id =
        bench.router.leases().grant_lease(ttl, "", LeaseLimit::DEFAULT, None, deadline()).await;
    let lease = LeaseRef::new(id.expect("granted"), LeaseUser::Any);
    let update = Box::new(Update::PutLeased { value: json("1"), lease });
    let txn = always(vec![Operation::Update { key: key("leased"), if_version: None, update }]);
    bench.router.transactions().txn(txn, None, deadline()).expect("queued").await.expect("stored");
}

async fn compare_paths(router: &Router, mut query: Query, limits: PageLimits) {
    let direct = async |query: &Query| {
        let fresh = Freshness::Linearizable;
        let page = router.direct_page(router.slices(), query, limits, fresh, deadline()).await;
        page.expect("reads").expect("the fast path applies")
    };
    let general = router.read_page_per_key(&query, limits, deadline()).await.expect("reads");
    assert_eq!(direct(&query).await, general, "{query:?} {limits:?}");

    query.allow_encoded_items();
    let items = general.items.into_iter().map(v1::Item::from).collect();
    let expected = ReadPage {
        encoded_items: RangeResponse { items, ..RangeResponse::default() }.encode_to_vec(),
        resume_after: general.resume_after,
        ..ReadPage::default()
    };
    assert_eq!(direct(&query).await, expected, "{query:?} {limits:?}");
}

#[tokio::test]
async fn fast_path_returns_the_page_of_the_general_path() {
    let bench = Bench::new(1);
    store_documents(&bench).await;

    let queries = [
        Asked::all(),
        Asked { reverse: true, ..Asked::all() },
        Asked { keys_only: true, ..Asked::all() },
        Asked::prefix("text/10"),
        Asked::prefix("missing"),
    ];
    for asked in queries {
        for items in [1, 10, 16, 17, usize::MAX] {
            for bytes in [0, 13, 14, 2_000, usize::MAX] {
                compare_paths(&bench.router, asked.query(), PageLimits { items, bytes }).await;
            }
        }
    }
}
