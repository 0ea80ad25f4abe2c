//! Stores, reads and lists typed documents.

use kvstore_client::Client;
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
struct User {
    name: String,
}

#[tokio::main]
async fn main() -> kvstore_client::Result<()> {
    let client = Client::from_env()?;
    client.put("users/1", &User { name: "Ada".into() }).await?;

    let user: Option<User> = client.get("users/1").json().await?;
    println!("{user:?}");

    let mut users = client.range().prefix("users/").stream().json::<User>();
    while let Some((key, user)) = users.try_next().await? {
        println!("{key}: {}", user.name);
    }
    Ok(())
}
