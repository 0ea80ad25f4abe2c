//! A watch channel for openraft that wakes its receivers in the order in which they began to wait.
//!
//! tokio's watch channel wakes them in random order, which would keep a seed from reproducing a
//! simulation.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use openraft::async_runtime::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use parking_lot::{RwLock, RwLockReadGuard};
use tokio::sync::Notify;

/// The channel's implementation of openraft's runtime interface.
pub struct OrderedWatch;

struct Shared<T> {
    value: RwLock<T>,
    /// The number of changes. It rises only while `value` is locked for writing.
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    /// Notified after each change, and when the last sender is dropped.
    changed: Notify,
}

/// The sending half of a channel.
pub struct Sender<T>(Arc<Shared<T>>);

/// The receiving half of a channel.
pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    /// The last version that this receiver has seen.
    seen: u64,
}

impl Watch for OrderedWatch {
    type Sender<T: Send + Sync> = Sender<T>;
    type Receiver<T: Send + Sync> = Receiver<T>;
    type Ref<'a, T: Send + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: Send + Sync>(value: T) -> (Sender<T>, Receiver<T>) {
        let sender = Sender(Arc::new(Shared {
            value: RwLock::new(value),
            version: AtomicU64::new(0),
            senders: AtomicUsize::new(1),
            receivers: AtomicUsize::new(0),
            changed: Notify::new(),
        }));
        let receiver = sender.subscribe();
        (sender, receiver)
    }
}

impl<T: Send + Sync> WatchSender<OrderedWatch, T> for Sender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(Ordering::Acquire) == 0 {
            return Err(SendError(value));
        }

        // Swapping drops the old value after the lock is released.
        self.send_if_modified(|current| {
            std::mem::swap(current, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write();
        if !modify(&mut value) {
            return false;
        }
        self.0.version.fetch_add(1, Ordering::SeqCst);
        drop(value);

        self.0.changed.notify_waiters();
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver::new(&self.0, self.0.version.load(Ordering::SeqCst))
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, Ordering::SeqCst);
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.changed.notify_waiters();
        }
    }
}

impl<T> Receiver<T> {
    fn new(shared: &Arc<Shared<T>>, seen: u64) -> Self {
        shared.receivers.fetch_add(1, Ordering::AcqRel);
        Self { shared: Arc::clone(shared), seen }
    }
}

impl<T: Send + Sync> WatchReceiver<OrderedWatch, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            // Register first, so that no change is missed. Check for senders before reading the
            // version, so that the last change of a closed channel is delivered.
            let notified = self.shared.changed.notified();
            let is_closed = self.shared.senders.load(Ordering::SeqCst) == 0;
            let version = self.shared.version.load(Ordering::SeqCst);

            if version != self.seen {
                self.seen = version;
                return Ok(());
            }
            if is_closed {
                return Err(RecvError(()));
            }
            notified.await;
        }
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.value.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.value.read();
        self.seen = self.shared.version.load(Ordering::SeqCst);
        value
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self::new(&self.shared, self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.receivers.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use parking_lot::Mutex;

    use super::*;

    #[test]
    fn receiver_sees_each_change_once_and_then_the_end() {
        let (sender, mut receiver) = OrderedWatch::channel(0);
        let second_sender = sender.clone();
        assert!(!sender.send_if_different(0));
        assert_eq!(receiver.changed().now_or_never(), None);

        sender.send(1).expect("a receiver exists");
        let (mut clone, mut subscriber) = (receiver.clone(), sender.subscribe());
        assert_eq!(*receiver.borrow_and_update(), 1);
        drop(sender);
        assert_eq!(receiver.changed().now_or_never(), None);
        assert_eq!(subscriber.changed().now_or_never(), None);

        drop(second_sender);
        assert_eq!(clone.changed().now_or_never(), Some(Ok(())));
        assert_eq!(clone.changed().now_or_never(), Some(Err(RecvError(()))));
    }

    #[test]
    fn send_fails_without_a_receiver() {
        let (sender, receiver) = OrderedWatch::channel(0);
        drop(receiver);
        assert_eq!(sender.send(1), Err(SendError(1)));
        assert_eq!(*sender.borrow_watched(), 0);
    }

    #[tokio::test]
    async fn change_and_closure_wake_receivers_in_order() {
        for closes in [false, true] {
            let (sender, receiver) = OrderedWatch::channel(());
            let woken = Arc::new(Mutex::new(Vec::new()));
            let mut tasks = tokio::task::JoinSet::new();
            for number in 0..20 {
                let (mut receiver, woken) = (receiver.clone(), Arc::clone(&woken));
                tasks.spawn(async move {
                    assert_eq!(receiver.changed().await.is_err(), closes);
                    woken.lock().push(number);
                });
            }
            tokio::task::yield_now().await;

            if closes {
                drop(sender);
            } else {
                sender.send(()).expect("receivers exist");
            }
            tasks.join_all().await;
            assert_eq!(*woken.lock(), Vec::from_iter(0..20));
        }
    }
}
