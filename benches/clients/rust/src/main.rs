//! The closed-loop load generator of the benchmark; see `Generator` in `__main__.py`.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use redis::AsyncCommands as _;
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const KEY_COUNT: usize = 10_000;

static PAIRS: LazyLock<Vec<(String, String)>> = LazyLock::new(|| {
    let path = std::env::var("VALUES_FILE").expect("VALUES_FILE is set");
    let values = std::fs::read_to_string(path).expect("VALUES_FILE is readable");
    values.lines().enumerate().map(|(it, value)| (format!("key/{it:012}"), value.into())).collect()
});

#[derive(Clone)]
enum Store {
    Kvstore(kvstore_client::Client),
    /// This connection pipelines concurrent commands.
    Redis(redis::aio::MultiplexedConnection),
}

impl Store {
    async fn open(library: &str, addresses: &[String]) -> Result<Self> {
        if library == "redis-rs" {
            let client = redis::Client::open(format!("redis://{}", addresses[0]))?;
            return Ok(Self::Redis(client.get_multiplexed_async_connection().await?));
        }

        let builder = kvstore_client::Client::builder().endpoints(addresses);
        Ok(Self::Kvstore(builder.pipelining(library != "kvstore-unary").build()?))
    }

    /// Stores or checks the pairs at `indexes`, and returns their number.
    async fn run(mut self, is_put: bool, indexes: impl Iterator<Item = usize>) -> Result<usize> {
        let mut calls = 0;
        for index in indexes {
            let (key, value) = &PAIRS[index];
            match (&mut self, is_put) {
                (Self::Kvstore(client), true) => drop(client.put_text(key, value).await?),
                (Self::Redis(client), true) => client.set(key, value).await?,
                (Self::Kvstore(client), false) => {
                    assert_eq!(client.get(key).await?.ok_or("no key")?.text(), Some(&value[..]));
                }
                (Self::Redis(client), false) => {
                    assert_eq!(client.get::<_, String>(key).await?, *value)
                }
            }
            calls += 1;
        }
        Ok(calls)
    }
}

async fn total(callers: JoinSet<Result<usize>>) -> Result<usize> {
    callers.join_all().await.into_iter().sum()
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().collect();
    let store = Store::open(&arguments[1], &arguments[2..]).await?;
    let fill = |first| store.clone().run(true, (first..KEY_COUNT).step_by(64));
    total((0..64).map(fill).collect()).await?;
    println!("ready");

    for line in std::io::stdin().lines() {
        let line = line?;
        let [workload, milliseconds, callers] = line.split(' ').collect::<Vec<_>>()[..] else {
            return Err("expected WORKLOAD MILLISECONDS CALLERS".into());
        };

        let start = Instant::now();
        let end = start + Duration::from_millis(milliseconds.parse()?);
        let next = move || (Instant::now() < end).then(|| rand::random_range(0..KEY_COUNT));
        let caller = |_| store.clone().run(workload == "put", std::iter::from_fn(next));
        let calls = total((0..callers.parse::<usize>()?).map(caller).collect()).await?;
        println!("{calls} {}", start.elapsed().as_secs_f64());
    }
    Ok(())
}
