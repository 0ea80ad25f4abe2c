//! Measures the CPU time of typed values against `serde_json` with Redis's client.
//! Its arguments are the addresses of kvstore and Redis, and the number of rounds.

use cpu_time::ProcessTime;
use jiff::Timestamp;
use kvstore_client::Client;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use redis::AsyncCommands as _;
use redis::aio::MultiplexedConnection;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

const LINES_PER_30_KB: usize = 200;
const RANGE_KEYS: usize = 20_000;
const PAGE_KEYS: usize = 1_000;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    id: Uuid,
    placed: Timestamp,
    customer: String,
    revision: u64,
    lines: Vec<Line>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Line {
    id: Uuid,
    shipped: Timestamp,
    title: String,
    quantity: u32,
    price: f64,
}

fn random_order(rng: &mut StdRng, lines: usize) -> Order {
    let time = |rng: &mut StdRng| {
        Timestamp::from_microsecond(rng.random_range(1 << 50..1 << 51)).expect("a recent time")
    };
    let line = |rng: &mut StdRng| Line {
        id: Uuid::from_u128(rng.random()),
        shipped: time(rng),
        title: format!("Größe {} 緑茶", rng.random::<u16>()),
        quantity: rng.random_range(1..100),
        price: f64::from(rng.random::<u16>()) / 100.0,
    };

    Order {
        id: Uuid::from_u128(rng.random()),
        placed: time(rng),
        customer: "Zoë Müller".to_owned(),
        revision: 0,
        lines: (0..lines).map(|_| line(rng)).collect(),
    }
}

struct Bench {
    kvstore: Client,
    redis: MultiplexedConnection,
    rounds: usize,
}

impl Bench {
    /// Alternates between both sides, and prints their median CPU time per call.
    async fn compare(
        &self,
        work: &str,
        calls: u32,
        ours: impl AsyncFn(&Client) -> Result,
        baseline: impl AsyncFn(MultiplexedConnection) -> Result,
    ) -> Result {
        let mut samples = [Vec::new(), Vec::new()];
        for _ in 0..=self.rounds {
            for (side, samples) in samples.iter_mut().enumerate() {
                let start = ProcessTime::now();
                for _ in 0..calls {
                    match side {
                        0 => ours(&self.kvstore).await?,
                        _ => baseline(self.redis.clone()).await?,
                    }
                }
                samples.push(start.elapsed().as_secs_f64() * 1e6 / f64::from(calls));
            }
        }

        let [ours, baseline] = samples.map(|mut samples| {
            // The first round is the warm-up.
            samples.remove(0);
            samples.sort_by(f64::total_cmp);
            samples[samples.len() / 2]
        });
        println!("serde\t{work}\t{ours:.1}\t{baseline:.1}");
        Ok(())
    }

    async fn put_and_get(&self, size: &str, calls: u32, order: &Order) -> Result {
        let ours = async |kv: &Client| Ok(kv.put("order", order).await.map(drop)?);
        let baseline = async |mut redis: MultiplexedConnection| {
            Ok(redis.set("order", serde_json::to_string(order)?).await?)
        };
        self.compare(&format!("put {size}"), calls, ours, baseline).await?;

        let check =
            |found: Order| (found.id == order.id).then_some(()).ok_or("another order".into());
        let ours = async |kv: &Client| check(kv.get("order").json().await?.ok_or("no order")?);
        let baseline = async |mut redis: MultiplexedConnection| {
            check(serde_json::from_str(&redis.get::<_, String>("order").await?)?)
        };
        self.compare(&format!("get {size}"), calls, ours, baseline).await
    }

    async fn update(&self, work: &str, text: &str) -> Result {
        self.kvstore.put_text("order", text).await?;
        self.redis.clone().set::<_, _, ()>("order", text).await?;

        let ours = async |kv: &Client| {
            let entry = kv.get("order").await?.ok_or("no order")?;
            let mut order: Order = entry.json()?;
            order.revision += 1;
            Ok(kv.put("order", &order).if_unchanged(&entry).await.map(drop)?)
        };
        // The baseline drops the unknown members, so it writes another key to read them every time.
        let baseline = async |mut redis: MultiplexedConnection| {
            let mut order: Order = serde_json::from_str(&redis.get::<_, String>("order").await?)?;
            order.revision += 1;
            Ok(redis.set("copy", serde_json::to_string(&order)?).await?)
        };
        self.compare(work, 100, ours, baseline).await?;

        let entry = self.kvstore.get("order").await?.ok_or("no order")?;
        let notes = |text: &str| text.matches("note").count();
        assert_eq!(entry.text().map(notes), Some(notes(text)), "unknown members survive");
        Ok(())
    }

    async fn range(&self, rng: &mut StdRng) -> Result {
        let keys: Vec<_> = (0..RANGE_KEYS).map(|number| format!("orders/{number:05}")).collect();
        for page in keys.chunks(PAGE_KEYS) {
            let pair =
                |key: &String| Ok((key.clone(), serde_json::to_string(&random_order(rng, 1))?));
            let pairs = page.iter().map(pair).collect::<Result<Vec<_>>>()?;
            self.redis.clone().mset::<_, _, ()>(&pairs).await?;
            self.kvstore.batch_put_text(pairs).await?;
        }

        let check =
            |lines: usize| (lines == RANGE_KEYS).then_some(()).ok_or("missing orders".into());
        let ours = async |kv: &Client| {
            let (mut orders, mut lines) =
                (kv.range().prefix("orders/").stream().json::<Order>(), 0);
            while let Some((_, order)) = orders.try_next().await? {
                lines += order.lines.len();
            }
            check(lines)
        };
        let baseline = async |mut redis: MultiplexedConnection| {
            let mut lines = 0;
            for page in keys.chunks(PAGE_KEYS) {
                for text in redis.mget::<_, Vec<String>>(page).await? {
                    lines += serde_json::from_str::<Order>(&text)?.lines.len();
                }
            }
            check(lines)
        };
        self.compare("range of 20,000", 1, ours, baseline).await
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [kvstore, redis, rounds] = &arguments[..] else {
        return Err("usage: values KVSTORE_ADDRESS REDIS_ADDRESS ROUNDS".into());
    };
    let redis = redis::Client::open(format!("redis://{redis}"))?;
    let bench = Bench {
        kvstore: Client::builder().endpoints([kvstore]).build()?,
        redis: redis.get_multiplexed_async_connection().await?,
        rounds: rounds.parse()?,
    };

    let mut rng = StdRng::seed_from_u64(1);
    let order = random_order(&mut rng, LINES_PER_30_KB);
    bench.put_and_get("30 KB", 100, &order).await?;

    let text = serde_json::to_string(&order)?;
    bench.update("update 30 KB", &text).await?;
    let with_unknown = text.replace(r#"{"id""#, r#"{"note":"new","id""#);
    bench.update("update 30 KB with unknown members", &with_unknown).await?;

    bench.put_and_get("300 KB", 20, &random_order(&mut rng, 10 * LINES_PER_30_KB)).await?;
    bench.range(&mut rng).await
}
