//! Tests of responses that are malformed or do not match the request. Such a response is treated as
//! no response, and never causes a wrong result.
//!
//! Each fault is first injected on one node, and the read must still return the correct result. It
//! is then injected on all nodes, and the read must fail as if no node had responded.

use std::fmt::Debug;

use bytes::Bytes;
use kvstore_core::cluster::NodeName;
use kvstore_db::router::remote::{
    KeyBatch, ReadRequest, ReadResponse, ReadResult, RemoteRead, UnservedShard, decode_response,
    encode_response,
};
use kvstore_db::shard::ReadDocument;
use kvstore_net::peers::RequestHandler as _;
use kvstore_simulator::{PATIENCE, simulate};
use tokio::time::sleep;

use super::nodes::{Nodes, wide, within};
use super::pages::Asked;
use super::*;

/// Documents per shard.
const EACH: usize = 4;

/// Alters a node's decoded response.
type Lie = fn(&RemoteRead<ReadRequest>, ReadResponse) -> ReadResponse;

/// Alters the bytes of a response.
type Noise = fn(&[u8]) -> Vec<u8>;

const NOISES: [(&str, Noise); 6] = [
    ("nothing", |_| Vec::new()),
    ("a truncated response", |bytes| bytes[..bytes.len() - 1].to_vec()),
    ("a trailing byte", |bytes| [bytes, &[0]].concat()),
    ("a later version", |bytes| [&[9], &bytes[1..]].concat()),
    ("an unknown kind", |bytes| [&bytes[..1], &[99], &bytes[2..]].concat()),
    ("an unterminated varint", |bytes| [&bytes[..2], &[0xff; 12]].concat()),
];

/// Faults that apply to every kind of request.
const COMMON: [(&str, Lie); 4] = [
    ("documents, or statistics", |question, answer| {
        let result = match question.request {
            ReadRequest::Documents(_) => ReadResult::Figures(Vec::new()),
            _ => ReadResult::Documents(Vec::new()),
        };
        ReadResponse { result, ..answer }
    }),
    ("a page", |question, answer| {
        let result = match question.request {
            ReadRequest::Page { .. } => ReadResult::Figures(Vec::new()),
            _ => ReadResult::Page(ReadPage::default()),
        };
        ReadResponse { result, ..answer }
    }),
    ("a rejection of an unrequested shard", |_, mut answer| {
        answer.missing.push(UnservedShard { shard: ShardId(77), leader: None });
        answer
    }),
    ("results for shards reported as unserved", |question, mut answer| {
        let missing =
            question.shards.iter().map(|shard| UnservedShard { shard: *shard, leader: None });
        answer.missing = missing.collect();
        answer
    }),
];

const OF_DOCUMENTS: [(&str, Lie); 3] = [
    ("a document beyond the keys", |question, answer| {
        let ReadRequest::Documents(KeyBatch { keys, .. }) = &question.request else {
            return answer;
        };
        with_documents(answer, |documents| documents[0].0 = keys.len())
    }),
    ("a document twice", |_, answer| {
        with_documents(answer, |documents| documents.push(documents[0].clone()))
    }),
    ("a document with another's position", |_, answer| {
        with_documents(answer, |documents| documents[0].0 = documents[1].0)
    }),
];

const OF_PAGES: [(&str, Lie); 8] = [
    ("an item twice", |_, answer| with_items(answer, |items| items.insert(0, items[0].clone()))),
    ("items in the other order", |_, answer| with_items(answer, |items| items.reverse())),
    ("an item before the range", |question, answer| {
        let first = of_shard("a", question, true);
        with_items(answer, |items| items[0].key = first)
    }),
    ("an item beyond the range", |question, answer| {
        let beyond = of_shard("z", question, true);
        with_items(answer, |items| items.last_mut().expect("there are some").key = beyond)
    }),
    ("an item of a shard that others were asked for", |question, answer| {
        let foreign = of_shard("k/", question, false);
        with_items(answer, |items| {
            items.truncate(1);
            items[0].key = foreign;
        })
    }),
    ("no value where one is wanted, or one where none is", |_, answer| {
        with_items(answer, |items| {
            let value = &mut items[0].value;
            *value = value.is_none().then(|| json("1"));
        })
    }),
    ("more items than a page may have", |question, answer| {
        with_items(answer, |items| {
            let mut more = items.clone();
            for (number, item) in more.iter_mut().enumerate() {
                item.key = of_shard(&format!("k/~{number}"), question, true);
            }
            more.sort_by(|a, b| a.key.cmp(&b.key));
            items.extend(more);
        })
    }),
    ("more bytes than a page may have", |_, answer| {
        with_items(answer, |items| {
            let value = items[1].value.is_some().then(|| Value::Raw(vec![b'1'; 2_000].into()));
            items[1].value = value;
        })
    }),
];

const OF_FIGURES: [(&str, Lie); 3] = [
    ("statistics of another shard", |_, answer| {
        with_figures(answer, |figures| figures[0].shard = ShardId(77))
    }),
    ("statistics twice", |_, answer| {
        with_figures(answer, |figures| figures.push(figures[0].clone()))
    }),
    ("no statistics", |_, answer| with_figures(answer, Vec::clear)),
];

/// Alters the documents of a response, if it has any.
fn with_documents(
    mut answer: ReadResponse,
    change: impl FnOnce(&mut Vec<(usize, ReadDocument)>),
) -> ReadResponse {
    if let ReadResult::Documents(documents) = &mut answer.result {
        change(documents);
    }
    answer
}

fn with_items(mut answer: ReadResponse, change: impl FnOnce(&mut Vec<ReadItem>)) -> ReadResponse {
    if let ReadResult::Page(page) = &mut answer.result {
        change(&mut page.items);
        *page = ReadPage::plain(std::mem::take(&mut page.items), page.resume_after.is_some());
    }
    answer
}

fn with_figures(
    mut answer: ReadResponse,
    change: impl FnOnce(&mut Vec<ShardStatistics>),
) -> ReadResponse {
    if let ReadResult::Figures(figures) = &mut answer.result {
        change(figures);
    }
    answer
}

/// Returns a key with the given prefix. The key belongs to one of the request's shards if `asked`
/// is true, and to some other shard if it is false.
fn of_shard(beginning: &str, question: &RemoteRead<ReadRequest>, asked: bool) -> Key {
    let mut keys = (0..).map(|number| key(&format!("{beginning}{number}")));
    let is_asked = |key: &Key| question.shards.contains(&shard_of(key.as_bytes(), 6));
    keys.find(|key| is_asked(key) == asked).expect("there is one")
}

fn tell(lie: Lie) -> impl Fn(&RemoteRead<ReadRequest>, Bytes) -> Bytes + Copy + Send + Sync {
    move |question, bytes| match decode_response(&bytes) {
        Some(Ok(answer)) => encode_response(&Ok(lie(question, answer))),
        _ => bytes,
    }
}

/// Five nodes with some documents in each shard.
async fn begin(seed: u64) -> (Nodes, Vec<Key>) {
    let nodes = Nodes::start(wide(), seed).await;
    let mut keys = Vec::new();
    for number in 0..EACH {
        keys.extend(nodes.one_each(&format!("k/{number}")).await);
    }
    (nodes, keys)
}

/// Runs `read` twice: first with the responses of one node altered by the function `lie`, and then
/// with the responses of all nodes altered.
async fn check<T: PartialEq + Debug>(
    nodes: &Nodes,
    name: &str,
    lie: impl Fn(&RemoteRead<ReadRequest>, Bytes) -> Bytes + Copy + Send + Sync + 'static,
    read: impl AsyncFn(Duration) -> Result<T>,
) {
    nodes.alter_responses(|_, _, bytes| bytes);
    nodes.take_requests();
    let truth = read(PATIENCE).await.expect("they are honest");
    let heard = nodes.take_requests();
    let liar = heard.first().expect("others are asked").node;
    nodes.alter_responses(
        move |node, question, bytes| {
            if node == liar { lie(question, bytes) } else { bytes }
        },
    );
    let begun = Instant::now();
    assert_eq!(read(PATIENCE).await.expect("the others are honest"), truth, "{name}");
    assert!(begun.elapsed() < Duration::from_millis(100), "{name}: others are asked at once");
    assert!(nodes.take_requests().len() > heard.len(), "{name}: others are asked for its part");

    nodes.alter_responses(move |_, question, bytes| lie(question, bytes));
    let limit = Duration::from_millis(100);
    let begun = Instant::now();
    let error = read(limit).await.expect_err("nobody is honest");
    assert_eq!(error.reason(), Reason::NoLeader, "{name}: {error}");
    assert!(error.message().contains("does not answer"), "{name}: {error}");
    assert_eq!(begun.elapsed(), limit, "{name}");
    // Let in-flight responses arrive.
    sleep(limit).await;
}

async fn check_all<T: PartialEq + Debug>(
    nodes: &Nodes,
    lies: &[(&str, Lie)],
    read: impl AsyncFn(Duration) -> Result<T>,
) {
    for (name, noise) in NOISES {
        check(nodes, name, move |_, bytes| noise(&bytes).into(), &read).await;
    }
    for (name, lie) in COMMON.iter().chain(lies) {
        check(nodes, name, tell(*lie), &read).await;
    }
}

#[test]
fn invalid_document_responses_are_rejected() {
    simulate(1, async || {
        let (nodes, keys) = begin(1).await;
        for asker in [0, 3] {
            let router = nodes.router(asker);
            check_all(&nodes, &OF_DOCUMENTS, async |limit| {
                let freshness = Freshness::Linearizable;
                router.read_keys(keys.clone(), 1 << 20, freshness, within(limit)).await
            })
            .await;
        }
        // A single-key read must also reject an invalid response.
        let (shard, key) = (ShardId(2), nodes.key_in(ShardId(2), "k/0"));
        let router = nodes.router(nodes.node_without_replica(shard));
        for (name, lie) in COMMON.iter().chain(&OF_DOCUMENTS[..2]) {
            check(&nodes, name, tell(*lie), async |limit| {
                router.read_key(key.as_bytes(), Freshness::Stale, within(limit)).await
            })
            .await;
        }
        nodes.end().await;
    });
}

#[test]
#[ignore = "long"]
fn invalid_page_responses_are_rejected() {
    simulate(2, async || {
        let (nodes, _) = begin(2).await;
        let limits = PageLimits { items: EACH - 1, bytes: 1_000 };
        for reverse in [false, true] {
            for keys_only in [false, true] {
                let asked = Asked { reverse, keys_only, ..Asked::prefix("k/") };
                // Skip the last fault in `OF_PAGES` for a keys-only read, on which that fault has
                // no effect.
                let lies = &OF_PAGES[..OF_PAGES.len() - usize::from(keys_only)];
                check_all(&nodes, lies, async |limit| {
                    let freshness = Freshness::Linearizable;
                    // A new router, because a router avoids the nodes that have failed.
                    nodes.router(1).read_page(asked.query(), limits, freshness, within(limit)).await
                })
                .await;
            }
        }
        nodes.end().await;
    });
}

/// Invalid statistics are dropped and fetched from another node.
#[test]
fn invalid_statistics_responses_are_rejected() {
    simulate(3, async || {
        let (nodes, _) = begin(3).await;
        for (name, lie) in COMMON.iter().chain(&OF_FIGURES) {
            nodes.alter_responses(|_, _, bytes| bytes);
            nodes.take_requests();
            let router = nodes.router(2);
            let shards = async || {
                let figures = router.figures().await.expect("the node has joined its cluster");
                figures.iter().map(|figures| figures.shard).collect::<Vec<_>>()
            };
            assert!(shards().await.into_iter().eq(nodes.shards()));
            let (liar, lies) = (nodes.take_requests()[0].node, tell(*lie));
            nodes.alter_responses(
                move |node, question, bytes| {
                    if node == liar { lies(question, bytes) } else { bytes }
                },
            );
            assert!(shards().await.into_iter().eq(nodes.shards()), "{name}");
        }
        nodes.end().await;
    });
}

/// A node responds to every request, if only with an error.
#[test]
fn malformed_requests_always_get_a_response() {
    simulate(4, async || {
        let (nodes, keys) = begin(4).await;
        let answerer = RemoteReadServer::new(nodes.router(0));
        let from = NodeName("n2".to_owned());
        let ask = async |request: &ReadRequest, shards: &[ShardId], left| {
            let freshness = Freshness::Stale;
            let question =
                RemoteRead { request, shards: shards.to_vec(), freshness, left }.encode();
            let answer = answerer.answer(&from, question).await;
            decode_response(&answer).expect("an answer")
        };
        let (soon, late) = (Duration::from_secs(1), Duration::from_millis(u64::MAX));
        let beyond = [ShardId(0), ShardId(6), ShardId(u32::MAX)];
        let positions = beyond.map(|shard| (shard, vec![0, 1])).to_vec();
        let documents =
            ReadRequest::Documents(KeyBatch { keys: keys.clone(), positions, bytes_max: 0 });
        let query = Asked::prefix("k/").query();
        let limits = PageLimits { items: 0, bytes: usize::MAX };
        let page = ReadRequest::Page { query, limits };
        for request in [&documents, &page, &ReadRequest::Figures] {
            let unknown =
                ask(request, &beyond[1..], late).await.expect("they may be in a later layout");
            assert_eq!(unknown.missing.len(), 2);
            let none = ask(request, &[], soon).await.expect("nothing was asked");
            assert!(none.missing.is_empty());
        }
        // Flip each bit of the first bytes in turn.
        for request in [&documents, &page, &ReadRequest::Figures] {
            let question = RemoteRead {
                request,
                shards: vec![ShardId(0), ShardId(1)],
                freshness: Freshness::Linearizable,
                left: soon,
            };
            let question = question.encode();
            for at in 0..question.len().min(40) {
                for bit in 0..8 {
                    let mut bent = question.to_vec();
                    bent[at] ^= 1 << bit;
                    let answer = answerer.answer(&from, bent.into()).await;
                    assert!(decode_response(&answer).is_some(), "byte {at}, bit {bit}");
                }
            }
        }
        nodes.end().await;
    });
}
