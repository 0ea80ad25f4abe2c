//! Server health: named components, and the liveness and readiness states that orchestrators probe.
//!
//! *Liveness* concerns only this process, and down means that it must be restarted. Liveness never
//! depends on other nodes, because a lost quorum would otherwise restart the healthy nodes.
//! *Readiness* indicates whether the node should receive requests. The server is not ready while it
//! starts or drains, or while a readiness check fails.
//!
//! Each request evaluates the current state. In addition, [`Health::watch`] polls the state several
//! times per second to notify subscribers and to log transitions.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use serde_json::{Map, Value};
use tokio::sync::watch;
use tokio::time::sleep;

/// Interval at which the health checks are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A Spring Boot health status, ordered from worst to best. An aggregate has the worst status of
/// its components.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Status {
    /// The component has failed.
    Down,
    /// The component works, but should not be used at the moment.
    OutOfService,
    /// The component works.
    Up,
    /// The component's health is unknown.
    Unknown,
}

impl Status {
    /// Returns the name used in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Down => "DOWN",
            Self::OutOfService => "OUT_OF_SERVICE",
            Self::Up => "UP",
            Self::Unknown => "UNKNOWN",
        }
    }

    /// True if a load balancer should avoid the server (HTTP 503).
    pub const fn is_unavailable(self) -> bool {
        matches!(self, Self::Down | Self::OutOfService)
    }
}

/// The health of a component: either a status with details, or an aggregate of subcomponents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ComponentHealth {
    /// The status.
    pub status: Status,
    /// Additional details. Empty for a composite.
    pub details: Map<String, Value>,
    /// The subcomponents of a composite, by name.
    pub components: BTreeMap<String, ComponentHealth>,
}

impl ComponentHealth {
    /// Creates a health report without details or subcomponents.
    pub fn new(status: Status) -> Self {
        Self { status, details: Map::new(), components: BTreeMap::new() }
    }

    /// Adds a detail.
    #[must_use]
    pub fn detail(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.details.insert(name.to_owned(), value.into());
        self
    }

    /// Aggregates `components`. The result has their worst status, or `Unknown` if there are none.
    pub fn composite(components: BTreeMap<String, Self>) -> Self {
        let worst = components.values().map(|component| component.status).min();
        Self { status: worst.unwrap_or(Status::Unknown), details: Map::new(), components }
    }

    /// Returns the subcomponent at `path`, which lists names from the outermost level inwards.
    pub fn at<'a>(&self, mut path: impl Iterator<Item = &'a str>) -> Option<&Self> {
        path.try_fold(self, |component, name| component.components.get(name))
    }
}

/// Returns the health of one component. Called from any thread on each health request, so it must
/// not block for long.
pub type Check = Box<dyn Fn() -> ComponentHealth + Send + Sync>;

/// Returns the reason why a check fails (a clause without a final period), or `None` if it passes.
/// Must be as cheap as a [`Check`].
pub type ReadinessCheck = Box<dyn Fn() -> Option<String> + Send + Sync>;

/// The health of one server. Starts live and not ready.
pub struct Health {
    accepting: AtomicBool,
    checks: RwLock<BTreeMap<String, Check>>,
    /// Readiness checks.
    unready: RwLock<Vec<ReadinessCheck>>,
    /// Liveness checks. If one fails, the process must be restarted.
    broken: RwLock<Vec<ReadinessCheck>>,
    /// The readiness at the last check.
    readiness: watch::Sender<Status>,
    /// The reason why liveness failed. It is never cleared.
    cause: watch::Sender<Option<String>>,
    /// True if "not ready" was logged, and "ready again" has not been logged since.
    logged_not_ready: AtomicBool,
}

impl Default for Health {
    fn default() -> Self {
        Self::new()
    }
}

impl Health {
    /// Creates the initial state: live, not ready, and without registered components.
    pub fn new() -> Self {
        Self {
            accepting: AtomicBool::new(false),
            checks: RwLock::default(),
            unready: RwLock::default(),
            broken: RwLock::default(),
            readiness: watch::Sender::new(Status::OutOfService),
            cause: watch::Sender::new(None),
            logged_not_ready: AtomicBool::new(false),
        }
    }

    /// Adds a component, replacing any existing component with the same name.
    pub fn register(&self, name: &str, check: Check) {
        self.checks.write().insert(name.to_owned(), check);
    }

    /// Adds a readiness check: the server is ready only while `objection` returns `None`.
    pub fn ready_unless(&self, objection: ReadinessCheck) {
        self.unready.write().push(objection);
    }

    /// Adds a liveness check: once `objection` returns a reason, the server stays down until it is
    /// restarted.
    pub fn works_unless(&self, objection: ReadinessCheck) {
        self.broken.write().push(objection);
    }

    /// Records that startup is complete (`true`), or that the server is draining (`false`).
    pub fn set_accepting(&self, accepting: bool) {
        self.accepting.store(accepting, Ordering::Release);
        self.poll_checks();
    }

    /// Returns `Up`, or `Down` if the process must be restarted.
    pub fn liveness(&self) -> Status {
        if self.cause.borrow().is_some() { Status::Down } else { Status::Up }
    }

    /// Returns `Up`, or `OutOfService` while requests should go to other nodes.
    pub fn readiness(&self) -> Status {
        if self.why_not_ready().is_none() { Status::Up } else { Status::OutOfService }
    }

    /// Returns the reason why the server is not ready, or `None` if it is ready.
    pub fn why_not_ready(&self) -> Option<String> {
        if let Some(cause) = &*self.cause.borrow() {
            return Some(cause.clone());
        }
        if !self.accepting.load(Ordering::Acquire) {
            return Some("the node is starting or stopping".to_owned());
        }
        self.unready.read().iter().find_map(|objection| objection())
    }

    /// Subscribes to readiness changes. [`Self::watch`] keeps the value up to date.
    pub fn changes(&self) -> watch::Receiver<Status> {
        self.readiness.subscribe()
    }

    /// Waits until liveness fails, and returns the reason.
    pub fn broken(&self) -> impl Future<Output = String> + Send + use<> {
        let mut cause = self.cause.subscribe();
        async move {
            let known = cause.wait_for(Option::is_some).await.ok().and_then(|cause| cause.clone());
            match known {
                Some(cause) => cause,
                // The server has shut down without a failure.
                None => std::future::pending().await,
            }
        }
    }

    /// Polls the liveness and readiness checks until `health` is dropped.
    pub async fn watch(health: Weak<Self>) {
        while let Some(health) = health.upgrade() {
            health.poll_checks();
            drop(health);
            sleep(POLL_INTERVAL).await;
        }
    }

    fn poll_checks(&self) {
        if self.cause.borrow().is_none()
            && let Some(cause) = self.broken.read().iter().find_map(|objection| objection())
        {
            self.cause.send_replace(Some(cause));
        }
        let why = self.why_not_ready();
        let now = if why.is_none() { Status::Up } else { Status::OutOfService };
        let changed = self.readiness.send_if_modified(|known| std::mem::replace(known, now) != now);
        // Startup, shutdown and liveness failures are logged elsewhere.
        let by_itself = self.accepting.load(Ordering::Acquire) && self.liveness() == Status::Up;
        match why {
            Some(why) if changed && by_itself => {
                self.logged_not_ready.store(true, Ordering::Release);
                tracing::warn!("not ready: {why}");
            }
            None if changed && self.logged_not_ready.swap(false, Ordering::AcqRel) => {
                tracing::info!("ready again");
            }
            _ => {}
        }
    }

    /// Returns the aggregate health of all components.
    pub fn overall(&self) -> ComponentHealth {
        let mut components: BTreeMap<String, ComponentHealth> =
            self.checks.read().iter().map(|(name, check)| (name.clone(), check())).collect();
        components.insert("ping".to_owned(), ComponentHealth::new(Status::Up));
        let ready = match self.why_not_ready() {
            None => ComponentHealth::new(Status::Up),
            Some(why) => ComponentHealth::new(Status::OutOfService).detail("reason", why),
        };
        components.insert("readinessState".to_owned(), ready);
        let live = ComponentHealth::new(self.liveness());
        components.insert("livenessState".to_owned(), live);
        ComponentHealth::composite(components)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn composite_has_the_worst_status_of_its_components() {
        use Status::{Down, OutOfService, Unknown, Up};
        for (parts, whole) in [
            (vec![], Unknown),
            (vec![Unknown], Unknown),
            (vec![Up, Unknown], Up),
            (vec![Up, OutOfService, Unknown], OutOfService),
            (vec![OutOfService, Down, Up], Down),
        ] {
            let named = parts.iter().enumerate();
            let components =
                named.map(|(name, status)| (name.to_string(), ComponentHealth::new(*status)));
            assert_eq!(ComponentHealth::composite(components.collect()).status, whole, "{parts:?}");
        }
    }

    /// Returns a check that fails while the flag is set.
    fn while_set(flag: &Arc<AtomicBool>, why: &'static str) -> ReadinessCheck {
        let flag = Arc::clone(flag);
        Box::new(move || flag.load(Ordering::Acquire).then(|| why.to_owned()))
    }

    #[test]
    fn readiness_requires_completed_startup_and_passing_checks() {
        let health = Health::new();
        let leaderless = Arc::new(AtomicBool::new(false));
        health.ready_unless(while_set(&leaderless, "no majority"));
        assert_eq!((health.liveness(), health.readiness()), (Status::Up, Status::OutOfService));
        health.set_accepting(true);
        assert_eq!((health.readiness(), health.why_not_ready()), (Status::Up, None));
        leaderless.store(true, Ordering::Release);
        assert_eq!((health.liveness(), health.readiness()), (Status::Up, Status::OutOfService));
        assert_eq!(health.why_not_ready().as_deref(), Some("no majority"));
        let whole = health.overall();
        assert_eq!(whole.components["readinessState"].details["reason"], "no majority");
        leaderless.store(false, Ordering::Release);
        health.set_accepting(false);
        assert_eq!(health.readiness(), Status::OutOfService);
    }

    #[tokio::test(start_paused = true)]
    async fn subscribers_are_notified_of_health_changes() {
        let health = Arc::new(Health::new());
        let [leaderless, failed] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
        health.ready_unless(while_set(&leaderless, "no majority"));
        health.works_unless(while_set(&failed, "the disk failed"));
        health.set_accepting(true);
        let watching = tokio::spawn(Health::watch(Arc::downgrade(&health)));
        let mut changes = health.changes();
        assert_eq!(*changes.borrow_and_update(), Status::Up);
        leaderless.store(true, Ordering::Release);
        changes.changed().await.expect("the server is there");
        assert_eq!(*changes.borrow_and_update(), Status::OutOfService);
        leaderless.store(false, Ordering::Release);
        changes.changed().await.expect("the server is there");
        assert_eq!(*changes.borrow_and_update(), Status::Up);
        failed.store(true, Ordering::Release);
        assert_eq!(health.broken().await, "the disk failed");
        failed.store(false, Ordering::Release);
        assert_eq!((health.liveness(), health.readiness()), (Status::Down, Status::OutOfService));
        drop(health);
        watching.await.expect("it ends with the server");
    }
}
