//! Checks passwords with bcrypt, so that wrong guesses neither lock out a user nor starve other clients.
//!
//! The checks use hierarchical fair queuing. A check passes these FIFO queues in order, and holds its
//! turn in each while it waits in the next:
//!
//! | Queue | Concurrent checks | Pause after a wrong password |
//! |---|---|---|
//! | the connection | 1 | [`CONNECTION_PAUSE`] |
//! | the user, from one address | 1 | [`ACCOUNT_PAUSE`] |
//! | the address | 1 | none |
//! | the node's blocking threads | half of the cores | none |
//!
//! etcd's Go client logs in for every stream. A node therefore keeps a salted digest of each password
//! that it has verified, and later checks for that user skip the last two queues and bcrypt.
//!
//! Admission control and deadlines bound the queues.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use kvstore_core::error::{Error, Result};
use kvstore_db::budget::ClientId;
use kvstore_db::tasks::{spawn, spawn_blocking};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::sync::{OwnedMutexGuard, Semaphore};
use tokio::time::{Instant, sleep, timeout_at};

const CONNECTION_PAUSE: Duration = Duration::from_millis(500);
const ACCOUNT_PAUSE: Duration = Duration::from_millis(50);

/// bcrypt ignores the rest of a longer password.
const PASSWORD_BYTES_MAX: usize = 72;

/// The cost of new hashes, which is etcd's default.
const COST: u32 = 10;

/// Maximum number of remembered passwords, which is more than the access document can hold.
const VERIFIED_MAX: usize = 8_192;

/// The permits to run bcrypt.
static THREADS: LazyLock<Semaphore> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    Semaphore::new((cores / 2).max(1))
});

/// The salt of the remembered digests, which never leaves the process.
static SALT: LazyLock<[u8; 32]> = LazyLock::new(rand::random);

/// Returns the bcrypt hash of a new password. Blocks for about 50 ms.
///
/// # Errors
///
/// Returns a message if the password is empty, or too long for bcrypt.
pub fn hash_password(password: &str) -> std::result::Result<String, String> {
    let bytes = password.len();
    if !(1..=PASSWORD_BYTES_MAX).contains(&bytes) {
        return Err(format!("the password has {bytes} bytes; use 1 to {PASSWORD_BYTES_MAX}"));
    }
    bcrypt::hash(password, COST).map_err(|error| format!("cannot hash the password: {error}"))
}

/// A FIFO queue for each key that is in use.
struct Queues<K>(Mutex<HashMap<K, Weak<tokio::sync::Mutex<()>>>>);

impl<K> Default for Queues<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash> Queues<K> {
    fn turn(&self, key: K) -> impl Future<Output = OwnedMutexGuard<()>> + use<K> {
        let mut queues = self.0.lock();
        if queues.len() == queues.capacity() {
            queues.retain(|_, queue| queue.strong_count() > 0);
        }

        let entry = queues.entry(key).or_default();
        let queue = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&queue);
        queue.lock_owned()
    }
}

/// The password checks of one node. A hash identifies its user, because it is salted.
#[derive(Default)]
pub(super) struct PasswordChecker {
    connections: Queues<SocketAddr>,
    accounts: Queues<(ClientId, String)>,
    addresses: Queues<ClientId>,
    /// The digest of the password that has matched each hash.
    verified: Mutex<HashMap<String, [u8; 32]>>,
}

impl PasswordChecker {
    /// Returns whether `password`, which arrived on the connection from `peer`, matches `hash`.
    ///
    /// # Errors
    ///
    /// QUOTA if the check is still queued at the deadline.
    pub(super) async fn check(
        self: &Arc<Self>,
        peer: SocketAddr,
        password: &str,
        hash: &str,
        deadline: Instant,
    ) -> Result<bool> {
        let client = ClientId::of_address(peer.ip());
        let password: Vec<u8> = password.bytes().take(PASSWORD_BYTES_MAX).collect();
        let hash = hash.to_owned();

        let connection = self.connections.turn(peer);
        let connection = timeout_at(deadline, connection).await.map_err(busy)?;
        let account = self.accounts.turn((client.clone(), hash.clone()));
        let account = timeout_at(deadline, account).await.map_err(busy)?;

        // A task holds the turns, so that a client cannot skip the pauses by cancelling its call.
        let checker = Arc::clone(self);
        let check = spawn(async move {
            let result = checker.verify(client, password, hash, deadline).await;
            if matches!(result, Ok(false)) {
                sleep(ACCOUNT_PAUSE).await;
                drop(account);
                sleep(CONNECTION_PAUSE).await;
                drop(connection);
            }
            result
        });
        check.await.map_err(busy)?
    }

    async fn verify(
        &self,
        client: ClientId,
        password: Vec<u8>,
        hash: String,
        deadline: Instant,
    ) -> Result<bool> {
        let digest = Sha256::new_with_prefix(*SALT).chain_update(&hash).chain_update(&password);
        let digest: [u8; 32] = digest.finalize().into();
        let known = self.verified.lock().get(&hash).copied();
        if let Some(known) = known {
            return Ok(verify_slices_are_equal(&known, &digest).is_ok());
        }

        let _address = timeout_at(deadline, self.addresses.turn(client)).await.map_err(busy)?;
        let _thread = timeout_at(deadline, THREADS.acquire()).await.map_err(busy)?;

        // bcrypt repeats a password with NUL as the separator, so `a\0a` also matches the hash of `a`.
        let is_canonical = !password.contains(&0);
        let stored = hash.clone();
        let run = spawn_blocking(move || bcrypt::verify(password, &stored).unwrap_or(false));
        let is_correct = run.await.map_err(busy)?;

        if is_correct && is_canonical {
            let mut verified = self.verified.lock();
            if verified.len() == VERIFIED_MAX {
                verified.clear();
            }
            verified.insert(hash, digest);
        }
        Ok(is_correct)
    }
}

fn busy<E>(_: E) -> Error {
    let message = "the password was not checked, because too many checks are waiting; retry later";
    Error::quota(message, CONNECTION_PAUSE)
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    /// Sends 100 guesses on `connections` connections, and then the password from `peer`. Returns the
    /// number of guesses that were checked in just under a second.
    async fn guesses_beside_login(connections: u16, peer: SocketAddr) -> usize {
        let checker = Arc::<PasswordChecker>::default();
        let hash = bcrypt::hash("right", 4).expect("a valid cost");
        let deadline = Instant::now() + Duration::from_millis(999);

        let guess = |number: u16| {
            checker.check(([127, 0, 0, 1], number % connections).into(), "wrong", &hash, deadline)
        };
        let guesses = join_all((0..100).map(guess));
        let (guesses, login) = tokio::join!(guesses, checker.check(peer, "right", &hash, deadline));

        assert!(login.expect("the login is not starved"));
        assert!(!guesses.iter().flatten().any(|is_correct| *is_correct));
        guesses.iter().flatten().count()
    }

    #[tokio::test(start_paused = true)]
    async fn guesses_are_limited_without_locking_out_their_user() {
        assert_eq!(guesses_beside_login(1, ([127, 0, 0, 1], 999).into()).await, 2);
        assert_eq!(guesses_beside_login(100, ([127, 0, 0, 2], 999).into()).await, 20);
    }
}
