//! Orders players by their score with an index, and computes a player's rank.

use kvstore_client::{Client, Field};
use serde::{Deserialize, Serialize};

const PLAYERS: &str = "examples/players/";

#[derive(Serialize, Deserialize)]
struct Player {
    score: u32,
}

#[tokio::main]
async fn main() -> kvstore_client::Result<()> {
    let client = Client::from_env()?;
    client.create_index("example-leaderboard", ["/score"]).prefix(PLAYERS).await?;
    for (name, score) in [("ada", 70), ("bob", 9), ("cy", 120)] {
        client.put(format!("{PLAYERS}{name}"), &Player { score }).await?;
    }

    let best = client.query().prefix(PLAYERS).sort(["-/score"]).limit(2);
    let mut best = best.stream().json::<Player>();
    while let Some((key, player)) = best.try_next().await? {
        println!("{key}: {}", player.score);
    }

    let is_better = Field::at("/score").greater(&9);
    let ahead = client.query_count().prefix(PLAYERS).order_by("/score").filter(is_better).await?;
    println!("bob has rank {}", ahead + 1);

    client.drop_index("example-leaderboard").await?;
    Ok(())
}
