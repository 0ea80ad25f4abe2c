//! Continuous backup: a **restore point** every few seconds, each as consistent as a backup.
//!
//! A point stores the current rows of the keys that have changed since its predecessor. Points with
//! a common first point form a **chain**. A point is restored by laying its predecessors over a
//! backup, its **base**. The base began after one of those predecessors, its **anchor**, and ended
//! before the point's snapshot, so the points after the anchor cover every key in which the two differ.
//!
//! Replaying the change logs up to a time would be wrong, because the shards' clocks are independent
//! and the parts of a cross-shard transaction are logged at different times.
//!
//! | topic | module |
//! |---|---|
//! | file names, manifests and segments | `format` |
//! | restorable windows, selection by time, and retention | `index` |
//! | writing one point | `writer`, which reads a `snapshot` and stores `segments` |
//! | roles, users and tokens | `users` |
//! | crossing a resharding | `retired_keys` finds the changes, and `clocks` converts expiry times |
//! | copies of a cluster in one target | `divergence` detects them, and `history` selects one |
//! | the node's background task, and its status | `archiver` |
//! | the point that a stopping node requests | `final_point` |
//! | finding the newest data | `latest` |
//! | reading a point for a restore | `overlay`; `fallback` replaces a corrupt base |
//! | `kvstore backup verify` | `verify` |

pub(crate) mod archiver;
mod clocks;
mod divergence;
mod fallback;
pub(crate) mod final_point;
mod format;
#[cfg(any(test, feature = "testing"))]
pub mod fuzzing;
mod history;
mod index;
mod latest;
mod overlay;
mod retired_keys;
mod segments;
#[cfg(any(test, feature = "simulation"))]
pub mod simulated;
mod snapshot;
mod users;
mod verify;
mod writer;

pub use self::archiver::Archiver;
pub(super) use self::archiver::ArchiverState;
pub use self::fallback::BaseChoice;
pub(super) use self::format::Base;
pub use self::format::{PointName, format_time};
pub use self::index::{PointIndex, RestoreTime};
pub use self::latest::DataVersion;
pub(super) use self::overlay::{Overlay, OverlayDocument};
pub use self::users::{LatestUsers, latest_users};
pub use self::verify::check_points;
