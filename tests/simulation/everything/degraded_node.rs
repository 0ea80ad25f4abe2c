//! Scenarios with one degraded node: it turns its clients away, and the other nodes' reads, backups
//! and admin changes do not depend on it. All durations are in virtual time.

use std::pin::pin;
use std::time::Duration;

use futures::StreamExt as _;
use kvstore_api::Api;
use kvstore_api::call::Call;
use kvstore_core::access::{Caller, Role};
use kvstore_core::error::{Reason, Result};
use kvstore_db::injected_bugs::{self, Bug};
use kvstore_db::node::check::Verdict;
use kvstore_db::raft::types::GroupId;
use kvstore_db::shard::ChangeLogLimits;
use kvstore_net::proto::admin::ListNodesRequest;
use kvstore_net::proto::admin::admin_service_server::AdminService as _;
use kvstore_net::proto::v1::{
    Consistency, GetRequest, GetRingRequest, PutRequest, RangeRequest, WatchRequest, put_request,
};
use kvstore_simulator::{GrayFault, NodeIndex, PATIENCE, Shape, seeds, shape, simulate, wait};
use tokio::time::{sleep, timeout};

use super::deployment::{Deployment, Services};

const VICTIM: NodeIndex = 0;

/// Enough keys for every shard to have one.
const KEYS: usize = 24;

/// Less than any timeout after which a node gives up on a peer.
const PROMPT: Duration = Duration::from_millis(900);

fn for_each_fault(founders: usize, groups: u32, scenario: impl AsyncFn(&Deployment, GrayFault)) {
    for seed in seeds::selected(1, &[]) {
        for fault in GrayFault::ALL {
            println!("KVSTORE_SIM_SEED={seed}: {fault:?}");
            simulate(seed, async || {
                let shape = Shape { founders, groups, large_memtables: true, ..shape() };
                let history = ChangeLogLimits { time: Duration::from_mins(10), bytes: 1 << 20 };
                let deployment = Deployment::new(shape, history, seed);
                deployment.cluster.start_all().await.expect("the nodes start");
                sleep(PATIENCE).await;

                Box::pin(scenario(&deployment, fault)).await;
                deployment.end().await;
            });
        }
    }
}

/// Runs `work` once the victim is degraded and its leaderships have moved.
async fn while_degraded(deployment: &Deployment, fault: GrayFault, work: impl AsyncFnOnce()) {
    let victim = deployment.services(VICTIM).node;
    let scenario = Box::pin(async {
        sleep(PATIENCE).await;
        wait("the node is degraded", || victim.health.degradation().is_some()).await;
        sleep(PATIENCE / 2).await;
        work().await;
    });
    fault.during(&deployment.cluster, &[VICTIM], scenario).await;
}

async fn promptly<T>(what: &str, work: impl Future<Output = Result<T>>) -> T {
    timeout(PROMPT, work).await.expect(what).expect(what)
}

fn call(api: &Api) -> Call {
    Call::within(Caller::OPEN, None, api.limits())
}

async fn put(api: &Api, key: &str) -> Result<()> {
    let content = Some(put_request::Content::Value("1".to_owned()));
    let request = PutRequest { key: key.to_owned(), content, ..PutRequest::default() };
    api.put(request, call(api)).await.map(drop)
}

async fn get(api: &Api, key: &str, consistency: Consistency) -> Result<()> {
    let request =
        GetRequest { key: key.to_owned(), consistency: consistency.into(), pointer: None };
    api.get(request, call(api)).await.map(drop)
}

fn watch_all(token: String) -> WatchRequest {
    WatchRequest { prefixes: vec!["k".to_owned()], token, ..WatchRequest::default() }
}

#[test]
#[ignore = "long"]
fn degraded_node_turns_clients_away_until_it_recovers() {
    for_each_fault(3, 1, async |deployment, fault| {
        let Services { api, admin, .. } = deployment.services(VICTIM);
        let healthy = deployment.services(1).api;
        let watch = api.watch(watch_all(String::new()), call(&api)).await.expect("it starts");

        while_degraded(deployment, fault, async || {
            for result in [put(&api, "k-rejected").await, get(&api, "k", Consistency::Stale).await]
            {
                let error = result.expect_err("the node is degraded");
                assert_eq!(error.reason(), Reason::NotServing);
                assert!(error.message().contains("degraded"), "{error}");
            }
            api.get_ring(GetRingRequest::default(), call(&api)).await.expect("the ring is served");
            let nodes = admin.list_nodes(tonic::Request::new(ListNodesRequest {}));
            nodes.await.expect("admin calls are served");

            let mut messages: Vec<_> =
                timeout(PROMPT, watch.collect()).await.expect("it has ended");
            let error = messages.pop().expect("a message").expect_err("the last is an error");
            assert_eq!(error.reason(), Reason::NotServing);
            let token = messages.pop().expect("a message").expect("a response").token;

            put(&healthy, "k-stored").await.expect("the majority is healthy");
            let resumed =
                healthy.watch(watch_all(token), call(&healthy)).await.expect("it resumes");
            let events = resumed.flat_map(|it| futures::stream::iter(it.expect("no error").events));
            let first = timeout(PROMPT, pin!(events).next()).await.expect("in time");
            assert_eq!(first.expect("an event").item.expect("an item").key, "k-stored");
        })
        .await;

        let recovery = async {
            while get(&api, "k-stored", Consistency::Linearizable).await.is_err() {
                sleep(PROMPT).await;
            }
        };
        timeout(Duration::from_mins(2), recovery).await.expect("the node serves again");
        let _watch = api.watch(watch_all(String::new()), call(&api)).await.expect("it starts");
    });
}

#[test]
#[ignore = "long"]
fn forwarded_reads_and_watches_avoid_a_degraded_node() {
    for_each_fault(5, 6, async |deployment, fault| {
        let apis: Vec<_> = (1..5).map(|node| deployment.services(node).api).collect();
        let mut watches = Vec::new();
        for api in &apis {
            watches.push(api.watch(watch_all(String::new()), call(api)).await.expect("it starts"));
        }

        while_degraded(deployment, fault, async || {
            for number in 0..KEYS {
                put(&apis[0], &format!("k{number}")).await.expect("the majority is healthy");
            }
            sleep(PROMPT).await;

            for watch in watches {
                let events =
                    watch.flat_map(|it| futures::stream::iter(it.expect("no error").events));
                assert_eq!(timeout(PROMPT, events.take(KEYS).count()).await, Ok(KEYS));
            }
            for api in &apis {
                for level in [Consistency::Stale, Consistency::Linearizable, Consistency::Snapshot]
                {
                    let request =
                        RangeRequest { consistency: level.into(), ..RangeRequest::default() };
                    let page = promptly("a range", api.range(request, call(api))).await;
                    assert_eq!(page.items.len(), KEYS, "{level:?}");
                }
            }
        })
        .await;
    });
}

#[test]
#[ignore = "long"]
fn backups_avoid_a_degraded_node() {
    for groups in [1, 4] {
        for_each_fault(4, groups, async |deployment, fault| {
            while_degraded(deployment, fault, async || {
                for node in 1..4 {
                    let agent = deployment.services(node).agent;
                    let cut = promptly("a backup", Box::pin(agent.cut())).await;
                    assert!(cut.consistent);
                    assert!(!cut.nodes().contains(deployment.cluster.name(VICTIM)));
                    agent.end(cut.run, cut.nodes()).await;
                }
            })
            .await;
        });
    }
}

#[test]
fn user_changes_and_checks_do_not_wait_for_a_degraded_node() {
    for_each_fault(3, 1, async |deployment, fault| {
        let node = deployment.services(1).node;
        while_degraded(deployment, fault, async || {
            let change =
                node.users.change_users(|users| users.set_role("auditor", Role::default()));
            let ((), pending) = promptly("a change of the users", Box::pin(change)).await;
            assert!(pending.iter().all(|name| name == deployment.cluster.name(VICTIM)));

            let report =
                timeout(PROMPT, node.checker.check_group(GroupId(0))).await.expect("in time");
            assert_eq!(report.verdict, Verdict::Inconclusive);
            assert_eq!(report.replicas.iter().filter(|it| it.digest.is_some()).count(), 2);
        })
        .await;
    });
}

#[test]
#[ignore = "long"]
fn degraded_node_can_be_removed() {
    for_each_fault(4, 4, async |deployment, fault| {
        let node = deployment.services(1).node;
        let victim = deployment.cluster.name(VICTIM);
        while_degraded(deployment, fault, async || {
            promptly("the removal", node.meta().change(|state| state.remove(victim))).await;
            sleep(PATIENCE).await;

            let has_left =
                || node.meta().state().is_some_and(|it| !it.members.contains_key(victim));
            wait("the node has left", has_left).await;
        })
        .await;
    });
}

#[test]
#[ignore = "long"]
fn scenarios_fail_if_a_degraded_node_stays_in_use() {
    let scenarios: [fn(); 3] = [
        degraded_node_turns_clients_away_until_it_recovers,
        forwarded_reads_and_watches_avoid_a_degraded_node,
        user_changes_and_checks_do_not_wait_for_a_degraded_node,
    ];
    let fails = |scenario: fn()| {
        let run = move || injected_bugs::with(Bug::DegradedNodeInUse, scenario);
        std::thread::spawn(run).join().is_err()
    };

    assert_eq!(scenarios.map(fails), [true; 3]);
}
