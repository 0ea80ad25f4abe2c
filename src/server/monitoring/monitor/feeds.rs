//! Exports the lag of feeds and the sizes of queues, from the surveys of the router's background tasks.

use kvstore_core::telemetry::Metrics;
use kvstore_core::telemetry::alarms::AlarmSignals;
use kvstore_core::telemetry::registration::{VALID_NAME, int_gauges, register};
use kvstore_db::router::Router;
use parking_lot::Mutex;
use prometheus::{GaugeVec, Opts};

pub(super) fn expose(router: Router, metrics: &Metrics) {
    let seconds = |name, help, label| {
        let gauges = GaugeVec::new(Opts::new(name, help), &[label]).expect(VALID_NAME);
        register(metrics, gauges.clone());
        gauges
    };

    let help = "Age of a feed's oldest unacknowledged change; exported by one node";
    let lag_seconds = seconds("kvstore_feed_lag_seconds", help, "feed");
    let help = "Size of a feed's unacknowledged changes; exported by one node";
    let lag_bytes = int_gauges(metrics, "kvstore_feed_lag_bytes", help, &["feed"]);

    let help = "Jobs of a queue, by state (due, claimed, delayed or dead); exported by each node that leads a shard with jobs";
    let jobs = int_gauges(metrics, "kvstore_queue_jobs", help, &["queue", "state"]);
    let help =
        "Time for which a queue's oldest due job has been due; exported like kvstore_queue_jobs";
    let oldest_due = seconds("kvstore_queue_oldest_due_seconds", help, "queue");

    // The series are reset only if their names change, because a concurrent scrape would miss them.
    let exported = Mutex::new((Vec::new(), Vec::new()));
    metrics.on_scrape(Box::new(move || {
        let (feeds, queues) = (router.feeds().surveyed(), router.queues().surveyed());
        let names = (
            feeds.iter().map(|feed| feed.name.clone()).collect(),
            queues.iter().map(|queue| queue.name.clone()).collect(),
        );
        let mut exported = exported.lock();
        if *exported != names {
            lag_seconds.reset();
            lag_bytes.reset();
            jobs.reset();
            oldest_due.reset();
            *exported = names;
        }

        for feed in feeds {
            lag_seconds.with_label_values(&[&feed.name]).set(feed.lag_seconds);
            lag_bytes.with_label_values(&[&feed.name]).set(feed.lag_bytes.cast_signed());
        }
        for queue in queues {
            let counts = [queue.due, queue.claimed, queue.delayed, queue.dead];
            for (state, count) in ["due", "claimed", "delayed", "dead"].into_iter().zip(counts) {
                jobs.with_label_values(&[queue.name.as_str(), state]).set(count.into());
            }
            oldest_due.with_label_values(&[&queue.name]).set(queue.oldest_due_seconds);
        }
    }));
}

/// Adds the feeds that are stopped or near a limit to `signals`.
pub(super) fn describe(router: &Router, signals: &mut AlarmSignals) {
    for feed in router.feeds().surveyed() {
        if !feed.stopped.is_empty() {
            signals.stopped_feeds.push(feed.name);
        } else if feed.is_near_limit() {
            signals.lagging_feeds.push(feed.name);
        }
    }
}
