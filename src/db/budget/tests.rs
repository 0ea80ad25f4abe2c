//! Tests of shares, reservations and the release of charges.

use futures::FutureExt as _;
use kvstore_core::error::Reason;

use super::*;

fn user(budget: &Arc<Budget>, name: &str) -> Arc<Account> {
    budget.account(&ClientId::User(name.into()))
}

fn fill(account: &Arc<Account>, share: Share) -> Vec<Charge> {
    std::iter::from_fn(|| account.charge(1, share).ok()).collect()
}

#[test]
fn greedy_clients_leave_a_part_for_the_next_client() {
    for (share, expected) in [
        (Share::Half, [600, 300, 150]),
        (Share::TwoThirds, [800, 266, 89]),
        (Share::ThreeQuarters, [900, 225, 56]),
        (Share::SevenEighths, [1_050, 131, 19]),
    ] {
        let budget = Budget::new("limit", "things", 1_200);
        let held = ["a", "b", "c"].map(|name| fill(&user(&budget, name), share));
        assert_eq!(held.each_ref().map(Vec::len), expected, "{share:?}");
        drop(held);
        assert_eq!(budget.used(), 0);
        assert!(budget.accounts.lock().is_empty());
    }
}

#[test]
fn rejection_names_the_cause() {
    let budget = Budget::new("the.limit", "things", 100);
    let (ada, bob) = (user(&budget, "ada"), user(&budget, "bob"));
    let _held = fill(&ada, Share::Half);
    let error = ada.charge(1, Share::Half).expect_err("her share is used up");
    assert_eq!(error.reason(), Reason::Overloaded);
    assert!(error.message().starts_with("user ada already holds 50 of 100 things"), "{error}");
    let error = bob.charge(51, Share::Half).expect_err("it does not fit");
    assert!(error.message().starts_with("50 of 100 things are in use on this node"), "{error}");
    assert!(error.metadata().contains(&("limit", "the.limit".to_owned())));
}

#[test]
fn single_request_may_take_the_whole_budget() {
    let budget = Budget::new("limit", "bytes", 1_000);
    let mut charge = user(&budget, "ada").charge(100, Share::ThreeQuarters).expect("it fits");
    charge.resize(1_100, Share::ThreeQuarters).expect("nothing else is charged");
    assert_eq!(budget.used(), 1_000);
}

#[tokio::test(start_paused = true)]
async fn reservations_wait_in_order_until_their_deadline() {
    let budget = Budget::new("limit", "bytes", 800);
    let (ada, mut seen) = (user(&budget, "ada"), 0);
    assert!(!budget.was_short(&mut seen));
    let mut held = ada.force(500);
    let deadline = Instant::now() + Duration::from_secs(1);
    let (mut large, mut small) = (pin!(ada.reserve(100, deadline)), pin!(ada.reserve(1, deadline)));
    assert!(large.as_mut().now_or_never().is_none());
    assert!(small.as_mut().now_or_never().is_none(), "it fits, but must not overtake");
    assert!(budget.was_short(&mut seen) && budget.was_short(&mut seen));
    assert!(user(&budget, "bob").try_reserve(100).is_some(), "other clients do not wait");
    held.set(400);
    let _reserved = (large.await.expect("it fits now"), small.await.expect("it fits"));
    let error = ada.reserve(100, deadline).await.expect_err("nothing is released");
    assert_eq!((error.reason(), Instant::now()), (Reason::Overloaded, deadline));
}

#[tokio::test(start_paused = true)]
async fn open_streams_do_not_starve_the_reads_of_their_client() {
    let ada = user(&Budget::new("limit", "bytes", 800), "ada");
    let _streams = fill(&ada, Share::Half);
    assert!(ada.reserve(usize::MAX, Instant::now()).await.is_ok());
}

#[test]
fn transfer_respects_the_share_of_the_new_owner() {
    let budget = Budget::new("limit", "connections", 100);
    let _held = fill(&user(&budget, "ada"), Share::Half);
    let address = budget.account(&ClientId::of_address([10, 0, 0, 1].into()));
    let mut charge = address.charge(1, Share::Half).expect("it fits");
    assert!(charge.transfer(&ClientId::User("ada".into()), Share::Half).is_err());
    charge.transfer(&ClientId::User("bob".into()), Share::Half).expect("bob has none");
    assert_eq!((budget.used(), address.used.load(Ordering::SeqCst)), (51, 0));
}

#[test]
fn addresses_of_one_host_are_one_client() {
    let id = |text: &str| ClientId::of_address(text.parse().expect("an address"));
    assert_eq!(id("2001:db8::1"), id("2001:db8::2:3"));
    assert_ne!(id("2001:db8::1"), id("2001:db8:0:1::1"));
    assert_eq!(id("::ffff:10.0.0.1"), id("10.0.0.1"));
    assert_ne!(id("::ffff:10.0.0.1"), id("::ffff:10.0.0.2"));
}

const MIB: usize = 1 << 20;

async fn large_read(account: &Arc<Account>, bytes: usize) -> Result<LargeRead> {
    let mut read = LargeRead::new(account);
    read.wait(bytes, bytes, Instant::now() + Duration::from_mins(1)).await?;
    Ok(read)
}

#[tokio::test(start_paused = true)]
async fn large_reads_alternate_between_clients_and_leave_memory_for_small_reads() {
    let budget = Budget::new("limit", "bytes", 512 * MIB);
    let order = Mutex::new(String::new());
    let read = async |name: char| {
        let account = user(&budget, &name.to_string());
        let _read = large_read(&account, 64 * MIB).await.expect("its turn comes");
        order.lock().push(name);

        assert!(budget.used() <= 128 * MIB);
        assert!(account.try_reserve(4 * MIB).is_some());
        tokio::time::sleep(Duration::from_secs(1)).await;
    };

    futures::future::join_all("aaaabbbbc".chars().map(&read)).await;
    assert_eq!(order.lock().find('c'), Some(2));
    assert_eq!(budget.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn queue_of_large_reads_is_bounded_and_cannot_be_overtaken() {
    let budget = Budget::new("limit", "bytes", 512 * MIB);
    let ada = user(&budget, "ada");
    let mut first = large_read(&ada, 40 * MIB).await.expect("the node is idle");

    let mut queued = Vec::new();
    for _ in 0..large_reads::QUEUED_MAX {
        let mut read = Box::pin(large_read(&ada, 40 * MIB));
        assert!(read.as_mut().now_or_never().is_none());
        queued.push(read);
    }
    assert!(large_read(&ada, MIB).now_or_never().is_some_and(|read| read.is_err()));
    assert!(first.try_grow(40 * MIB) && !first.try_grow(41 * MIB));
    assert!(LargeRead::new(&user(&budget, "bob")).try_grow(64 * MIB));

    // Cancelled and expired reads return their permits.
    drop(queued);
    let error = large_read(&ada, 40 * MIB).await.expect_err("the first read never ends");
    assert!(error.message().starts_with("the deadline passed"), "{error}");
    assert!(first.try_grow(384 * MIB) && first.check_size(385 * MIB).is_err());
    drop(first);
    assert_eq!(budget.large_reads.available_permits(), large_reads::NODE_PERMITS);
}

#[test]
fn streams_open_during_a_burst_of_reads_and_leave_memory_for_requests() {
    let budget = Budget::new("limit", "bytes", 512 * MIB);
    let streams = |account: &Arc<Account>| -> Vec<_> {
        std::iter::from_fn(|| account.charge_stream(MIB).ok()).collect()
    };

    let ada = user(&budget, "ada");
    assert_eq!(streams(&ada).len(), 256);
    let _reads: Vec<_> = std::iter::from_fn(|| ada.try_reserve(4 * MIB)).collect();
    let opened = streams(&ada);
    assert_eq!(opened.len(), 28);
    assert!(ada.charge(16 * MIB, Share::ThreeQuarters).is_ok());

    let _others: Vec<_> = (0..99).map(|it| streams(&user(&budget, &it.to_string()))).collect();
    assert_eq!(budget.used(), 496 * MIB);
}
