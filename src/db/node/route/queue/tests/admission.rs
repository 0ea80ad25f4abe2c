//! Tests of the proposal queue together with the write windows.

use kvstore_core::command::{LeaseCommand, LeaseUser};

use super::*;
use crate::node::route::window::Reservation;

const MIB: usize = 1 << 20;

/// One shard's queue. Several shards can share the windows.
struct Shard {
    group: GroupId,
    queue: CommandQueue,
    windows: Arc<WriteWindows>,
    tickets: Vec<Ticket>,
}

fn shards<const COUNT: usize>() -> [Shard; COUNT] {
    let windows = Arc::default();
    std::array::from_fn(|index| Shard {
        group: GroupId(u32::try_from(index).expect("few shards")),
        queue: queue(),
        windows: Arc::clone(&windows),
        tickets: Vec::new(),
    })
}

impl Shard {
    fn push(&mut self, command: Command) {
        self.tickets.push(self.queue.push(command).expect("within the budget"));
    }

    fn take(&self) -> Vec<QueuedCommands> {
        self.queue.take_within(self.windows.allowance(self.group), &IndexCatalog::default(), true)
    }

    /// Proposes everything that the windows admit, and returns the number of commands.
    fn propose(&self) -> (usize, Reservation) {
        let batches = std::iter::repeat_with(|| self.take()).take_while(|batch| !batch.is_empty());
        let commands: Vec<_> = batches.flatten().collect();
        (commands.len(), self.windows.reserve(self.group, &commands))
    }

    fn fill_window(&mut self) -> Reservation {
        self.push(put_bytes("first", 8 * MIB));
        self.windows.reserve(self.group, &self.take())
    }

    /// Commits a backlog of 10 KB values for 20 rounds. Returns the number in the last round.
    async fn steady_window(&mut self, latency: impl Fn(u32) -> Duration) -> u32 {
        let mut count = 2_000;
        for _ in 0..20 {
            (0..count).for_each(|_| self.push(of_bytes(10_000)));
            count = 0;
            let mut reservations = Vec::new();
            while let batch = self.take()
                && !batch.is_empty()
            {
                count += u32::try_from(batch.len()).expect("a short batch");
                reservations.push(self.windows.reserve(self.group, &batch));
            }

            advance(latency(count)).await;
            for reservation in reservations {
                reservation.release(true);
            }
        }
        count
    }
}

#[tokio::test(start_paused = true)]
async fn window_follows_the_commit_rate_but_not_the_distance() {
    let [mut shard] = shards();

    let narrow = shard.steady_window(|count| Duration::from_millis(10) * count).await;
    assert!((20..=30).contains(&narrow), "250 ms at 1 MB/s, not {narrow} values");

    let distant = shard.steady_window(|_| Duration::from_millis(700)).await;
    assert!(distant >= 400, "{distant}");
}

#[test]
fn small_write_overtakes_a_held_back_put_unless_it_has_the_same_key() {
    let [mut shard] = shards();
    let in_flight = shard.fill_window();
    for command in [put_bytes("a", 20_000), delete("a"), put("b"), put("a")] {
        shard.push(command);
    }

    assert_eq!(keys(&shard.take()), ["b"]);
    assert_eq!(now(shard.queue.wait()), None, "a full window must not cause a busy loop");

    drop(in_flight);
    let rest = shard.take();
    assert_eq!(
        rest.iter().map(QueuedCommands::is_delete).collect::<Vec<_>>(),
        [false, true, false]
    );
    assert!(rest[0].size_bytes() > 20_000);
}

#[test]
fn lease_renewal_overtakes_a_backlog_of_small_writes() {
    let [mut shard] = shards();
    (0..600).for_each(|_| shard.push(of_bytes(4_000)));
    let _in_flight = shard.propose();

    let renewal = Change::Lease(LeaseCommand::Renew { ids: Vec::new(), user: LeaseUser::Any });
    shard.push(put("small"));
    shard.push(renewal.clone().into());
    let [taken] = &shard.take()[..] else { panic!("only the renewal is admitted") };
    assert_eq!(taken.commands()[0].change, renewal);
}

#[tokio::test(start_paused = true)]
async fn held_back_write_is_rejected_before_its_deadline() {
    let [mut shard] = shards();
    let _in_flight = shard.fill_window();
    let deadline = Instant::now() + Duration::from_secs(5);
    let mut ticket = shard.queue.push_until(of_bytes(MIB), Some(deadline), None).expect("queued");

    for _ in 0..3 {
        assert!(shard.take().is_empty() && waits(&mut ticket));
        advance(Duration::from_secs(1)).await;
    }
    assert!(shard.take().is_empty());
    assert_eq!(refused(&mut ticket), Reason::Overloaded);
}

/// Returns a shard that needed 0.6 s for one put of 70 KB.
async fn after_slow_put() -> Shard {
    let [mut shard] = shards();
    shard.push(of_bytes(70_000));
    let (_, slow) = shard.propose();
    advance(Duration::from_millis(600)).await;
    slow.release(true);
    shard
}

#[tokio::test(start_paused = true)]
async fn only_a_current_measurement_rejects_writes() {
    for (age, is_idle, is_rejected) in [(1, true, true), (20, true, false), (20, false, true)] {
        let mut shard = after_slow_put().await;
        let _stuck = (!is_idle).then(|| shard.fill_window());
        advance(Duration::from_secs(age)).await;

        let _in_flight = shard.fill_window();
        let deadline = Some(Instant::now() + Duration::from_secs(5));
        let mut ticket = shard.queue.push_until(of_bytes(900_000), deadline, None).expect("queued");
        for _ in 0..2 {
            assert!(shard.take().is_empty());
        }
        assert_eq!(waits(&mut ticket), !is_rejected, "after {age} s, idle: {is_idle}");
    }
}

#[tokio::test(start_paused = true)]
async fn shrunken_window_recovers_while_it_is_idle() {
    for (age, admitted) in [(1, 1), (20, 4)] {
        let mut shard = after_slow_put().await;
        advance(Duration::from_secs(age)).await;

        (0..8).for_each(|_| shard.push(of_bytes(70_000)));
        assert_eq!(shard.take().len(), admitted, "after {age} s");
    }
}

#[tokio::test(start_paused = true)]
async fn shards_take_turns_and_a_stuck_shard_blocks_only_itself() {
    let [mut busy, mut other] = shards();
    let in_flight = busy.fill_window();
    other.push(of_bytes(8 * MIB));
    advance(Duration::from_secs(1)).await;
    assert!(other.take().is_empty());

    drop(in_flight);
    busy.push(of_bytes(MIB));
    assert!(busy.take().is_empty(), "the other shard has waited longer");
    let (count, _stuck) = other.propose();
    assert_eq!(count, 1);

    advance(Duration::from_secs(3)).await;
    other.push(of_bytes(MIB));
    assert!(other.take().is_empty());
    assert_eq!(busy.take().len(), 1);
}

#[test]
fn large_writes_leave_memory_for_small_ones() {
    let queue = CommandQueue::new(Budget::new(8 * MIB), PATIENCE);
    let large: Vec<_> = (0..8).filter_map(|_| queue.push(of_bytes(MIB)).ok()).collect();

    assert_eq!(large.len(), 7);
    assert!(queue.push(put("small")).is_ok());
}
