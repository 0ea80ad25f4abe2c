//! The watch channel of builds with the `simulation` feature.
//!
//! tokio's channel wakes its receivers in random order, so unit tests use openraft's deterministic
//! channel. The server binary of the integration tests keeps tokio's, like a release build.

use std::ops::Deref;

use openraft::async_runtime::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use openraft::{OptionalSend, OptionalSync};
use openraft_rt_sim::SimWatch;
use openraft_rt_tokio::TokioWatch;

use crate::test_mode::is_unit_test;

/// Selects the implementation when a channel is created.
pub struct TestWatch;

/// A sender, receiver or borrowed value of either implementation.
#[derive(Clone)]
pub enum Either<S, T> {
    Simulated(S),
    Tokio(T),
}

type Sender<T> = Either<<SimWatch as Watch>::Sender<T>, <TokioWatch as Watch>::Sender<T>>;
type Receiver<T> = Either<<SimWatch as Watch>::Receiver<T>, <TokioWatch as Watch>::Receiver<T>>;
type Ref<'a, T> = Either<<SimWatch as Watch>::Ref<'a, T>, <TokioWatch as Watch>::Ref<'a, T>>;

impl Watch for TestWatch {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = Ref<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(value: T) -> (Sender<T>, Receiver<T>) {
        if is_unit_test() {
            let (sender, receiver) = SimWatch::channel(value);
            (Either::Simulated(sender), Either::Simulated(receiver))
        } else {
            let (sender, receiver) = TokioWatch::channel(value);
            (Either::Tokio(sender), Either::Tokio(receiver))
        }
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<TestWatch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        match self {
            Self::Simulated(sender) => sender.send(value),
            Self::Tokio(sender) => sender.send(value),
        }
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        match self {
            Self::Simulated(sender) => sender.send_if_modified(modify),
            Self::Tokio(sender) => sender.send_if_modified(modify),
        }
    }

    fn borrow_watched(&self) -> Ref<'_, T> {
        match self {
            Self::Simulated(sender) => Either::Simulated(sender.borrow_watched()),
            Self::Tokio(sender) => Either::Tokio(sender.borrow_watched()),
        }
    }

    fn subscribe(&self) -> Receiver<T> {
        match self {
            Self::Simulated(sender) => Either::Simulated(sender.subscribe()),
            Self::Tokio(sender) => Either::Tokio(sender.subscribe()),
        }
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<TestWatch, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        match self {
            Self::Simulated(receiver) => receiver.changed().await,
            Self::Tokio(receiver) => receiver.changed().await,
        }
    }

    fn borrow_watched(&self) -> Ref<'_, T> {
        match self {
            Self::Simulated(receiver) => Either::Simulated(receiver.borrow_watched()),
            Self::Tokio(receiver) => Either::Tokio(receiver.borrow_watched()),
        }
    }

    fn borrow_and_update(&mut self) -> Ref<'_, T> {
        match self {
            Self::Simulated(receiver) => Either::Simulated(receiver.borrow_and_update()),
            Self::Tokio(receiver) => Either::Tokio(receiver.borrow_and_update()),
        }
    }
}

impl<S: Deref, T: Deref<Target = S::Target>> Deref for Either<S, T> {
    type Target = S::Target;

    fn deref(&self) -> &Self::Target {
        match self {
            Self::Simulated(value) => value,
            Self::Tokio(value) => value,
        }
    }
}
