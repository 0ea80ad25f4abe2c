//! etcd's plain HTTP endpoints: `/version`, `/health`, `/livez` and `/readyz`. They need no
//! credential, and reveal nothing about the keys.

use std::fmt::Write as _;

use http::{Response, StatusCode, Uri};
use kvstore_db::router::Freshness;
use serde_json::json;
use tonic::body::Body;

use super::responses::{json_response, text_response};
use crate::etcd::EtcdService;
use crate::etcd::errors::to_status;
use crate::etcd::maintenance::VERSION;
use crate::rest::fields::parameters;

/// The checks of `/readyz`. The first is also the check of `/livez`.
const CHECKS: [Check; 4] =
    [Check::SerializableRead, Check::LinearizableRead, Check::DataCorruption, Check::NonLearner];

/// A request for one of the endpoints.
#[derive(Debug, Clone)]
pub(super) enum Probe {
    Version,
    Health { is_serializable: bool, ignores_space: bool },
    Checks { checks: Vec<Check>, is_liveness: bool, is_verbose: bool },
}

/// A check of `/livez` or `/readyz`.
#[derive(Debug, Clone, Copy)]
pub(super) enum Check {
    SerializableRead,
    LinearizableRead,
    DataCorruption,
    NonLearner,
}

impl Check {
    const fn name(self) -> &'static str {
        match self {
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::DataCorruption => "data_corruption",
            Self::NonLearner => "non_learner",
        }
    }
}

impl Probe {
    /// Returns the probe that `uri` requests, if any. `/readyz/NAME` runs a single check, and
    /// `?exclude=NAME` skips a check or an alarm.
    pub(super) fn parse(uri: &Uri) -> Option<Self> {
        let query = || parameters(uri.query().unwrap_or_default());
        let has = |name: &str, value: &str| query().any(|it| it.0 == name && it.1 == value);

        let mut segments = uri.path().strip_prefix('/')?.splitn(2, '/');
        let endpoint = segments.next()?;
        let only = segments.next();
        let available = match (endpoint, only) {
            ("version", None) => return Some(Self::Version),
            ("health", None) => {
                let is_serializable = has("serializable", "true");
                return Some(Self::Health {
                    is_serializable,
                    ignores_space: has("exclude", "NOSPACE"),
                });
            }
            ("livez", _) => &CHECKS[..1],
            ("readyz", _) => &CHECKS[..],
            _ => return None,
        };

        let checks = match only {
            Some(name) => vec![*available.iter().find(|check| check.name() == name)?],
            None => available.iter().copied().filter(|it| !has("exclude", it.name())).collect(),
        };
        let is_verbose = query().any(|(name, _)| name == "verbose");
        Some(Self::Checks { checks, is_liveness: endpoint == "livez", is_verbose })
    }

    pub(super) async fn run(self, service: &EtcdService) -> Response<Body> {
        match self {
            Self::Version => {
                let versions = format!(
                    r#"{{"etcdserver":"{VERSION}","etcdcluster":"{VERSION}","storage":"{VERSION}"}}"#
                );
                json_response(StatusCode::OK, versions)
            }
            Self::Health { is_serializable, ignores_space } => {
                match health(service, is_serializable, ignores_space).await {
                    Ok(()) => text_response(StatusCode::OK, r#"{"health":"true","reason":""}"#),
                    Err(reason) => {
                        let body = json!({"health": "false", "reason": reason});
                        text_response(StatusCode::SERVICE_UNAVAILABLE, format!("{body}\n"))
                    }
                }
            }
            Self::Checks { checks, is_liveness, is_verbose } => {
                run_checks(service, &checks, is_liveness, is_verbose).await
            }
        }
    }
}

/// Unlike in etcd, only this node's full disk is a failure, because the other members can continue
/// without this node.
async fn health(
    service: &EtcdService,
    is_serializable: bool,
    ignores_space: bool,
) -> Result<(), String> {
    if service.is_disk_full() && !ignores_space {
        return Err("ALARM NOSPACE".to_owned());
    }

    let checked = if is_serializable {
        check_liveness(service)
    } else {
        service.check_leader().map_err(|_| "RAFT NO LEADER")?;
        read(service, Freshness::Linearizable).await
    };
    checked.map_err(|error| format!("RANGE ERROR:{error}"))
}

async fn run_checks(
    service: &EtcdService,
    checks: &[Check],
    is_liveness: bool,
    is_verbose: bool,
) -> Response<Body> {
    let mut report = String::new();
    let mut has_failed = false;
    for check in checks {
        let result = match check {
            Check::SerializableRead if is_liveness => check_liveness(service),
            Check::SerializableRead => read(service, Freshness::Stale).await,
            Check::LinearizableRead => read(service, Freshness::Linearizable).await,
            Check::DataCorruption if !service.api.0.cluster.damage().is_empty() => {
                Err("alarm activated: CORRUPT".to_owned())
            }
            Check::DataCorruption | Check::NonLearner => Ok(()),
        };

        has_failed |= result.is_err();
        let name = check.name();
        let _ = match result {
            Ok(()) => writeln!(report, "[+]{name} ok"),
            Err(error) => writeln!(report, "[-]{name} failed: {error}"),
        };
    }

    match (has_failed, is_verbose) {
        (true, _) => text_response(StatusCode::SERVICE_UNAVAILABLE, report + "\n"),
        (false, true) => text_response(StatusCode::OK, report + "ok\n"),
        (false, false) => text_response(StatusCode::OK, "ok\n"),
    }
}

/// Fails only if a restart could help. etcd uses a serializable read for this, but here such a read
/// fails without a quorum, and orchestrators would then restart the surviving nodes.
fn check_liveness(service: &EtcdService) -> Result<(), String> {
    service.api.check_running().map_err(|error| error.message().to_owned())?;

    match service.node().ok().and_then(kvstore_db::node::Node::failure) {
        Some(_) => Err("a replica has failed; see the node's log".to_owned()),
        None => Ok(()),
    }
}

/// Reads the current revision as a client would, so a degraded node fails. A linearizable read also
/// needs the node to be ready.
async fn read(service: &EtcdService, freshness: Freshness) -> Result<(), String> {
    let read = async {
        service.api.check_serving().map_err(to_status)?;
        if freshness == Freshness::Linearizable {
            service.check_ready()?;
        }
        service
            .unchecked_router()
            .etcd_revisions(freshness, service.deadline())
            .await
            .map_err(to_status)
    };
    read.await.map(drop).map_err(|status| status.message().to_owned())
}
