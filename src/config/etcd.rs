//! The settings of etcd mode, the defaults that the mode changes, and the settings that contradict
//! it.
//!
//! A node that joins or restarts inherits the mode from its cluster, so the server applies the mode
//! with [`NodeSettings::in_etcd_mode`] even if `kvstore.etcd.enabled` is not set.

use std::net::SocketAddr;
use std::time::Duration;

use super::keys::show_size;
use super::layers::row;
use super::{Config, ConfigError, KEYS, NodeSettings, Origin, Problem, Setting};

const ENABLED: &str = "kvstore.etcd.enabled";
const PORT: &str = "kvstore.etcd.port";
const ADVERTISE_URL: &str = "kvstore.etcd.advertise-url";
const METRICS_ADDRESS: &str = "kvstore.etcd.metrics-address";
const PROGRESS_NOTIFY_INTERVAL: &str = "kvstore.etcd.progress-notify-interval";

/// The default value limit, which equals etcd's default request limit.
const VALUE_BYTES: usize = 1_536 << 10;

/// The settings of the etcd port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdSettings {
    /// `kvstore.etcd.enabled`.
    pub enabled: bool,
    /// `kvstore.etcd.port`; 0 picks a free port.
    pub port: u16,
    /// `kvstore.etcd.advertise-url`, if it is set.
    pub advertise_url: Option<String>,
    /// `kvstore.etcd.metrics-address`, if it is set.
    pub metrics_address: Option<SocketAddr>,
    /// `kvstore.etcd.progress-notify-interval`.
    pub progress_notify_interval: Duration,
}

impl EtcdSettings {
    /// Returns placeholder values for the key table to overwrite.
    pub(super) const fn blank() -> Self {
        Self {
            enabled: false,
            port: 0,
            advertise_url: None,
            metrics_address: None,
            progress_notify_interval: Duration::ZERO,
        }
    }
}

impl Default for EtcdSettings {
    fn default() -> Self {
        Config::default().etcd
    }
}

impl NodeSettings {
    /// Returns a setting of the etcd port that was given explicitly, and so needs etcd mode.
    pub fn explicit_etcd_setting(&self) -> Option<&Setting> {
        self.listing.iter().find(|setting| needs_etcd_mode(setting))
    }

    /// Returns this configuration for a node in etcd mode. Idempotent.
    ///
    /// # Errors
    ///
    /// Lists the settings that contradict the mode.
    pub fn in_etcd_mode(&self) -> Result<Self, ConfigError> {
        if self.config.etcd.enabled {
            return Ok(self.clone());
        }

        let mut settings = self.clone();
        settings.derive(ENABLED, "true".to_owned(), "the cluster");
        settings.with_etcd_defaults().map(Self::fitted_to_volume)
    }

    /// Raises the defaults that etcd mode changes, and rejects contradicting settings.
    pub(super) fn with_etcd_defaults(mut self) -> Result<Self, ConfigError> {
        let problems = self.etcd_conflicts();
        if !problems.is_empty() {
            return Err(ConfigError { problems });
        }

        let value_bytes = VALUE_BYTES.min(self.config.limits.request_size);
        for (key, text) in [
            ("kvstore.limits.value-size", show_size(value_bytes as u64)),
            ("kvstore.watch.history-time", "1h".to_owned()),
            ("kvstore.watch.history-size", "1GB".to_owned()),
        ] {
            if self.is_default(key) {
                self.derive(key, text, "etcd mode");
            }
        }
        Ok(self)
    }

    fn derive(&mut self, key: &str, text: String, source: &'static str) {
        let index = row(key).expect("the table has the key");
        KEYS[index].apply(&mut self.config, &text).expect("the value is within the key's bounds");
        self.listing[index].value = text;
        self.listing[index].origin = Origin::Found(source);
    }

    fn etcd_conflicts(&self) -> Vec<Problem> {
        let config = &self.config;
        let port = config.etcd.port;
        let is_port_taken =
            port == config.server.port || config.grpc.enabled && port == config.grpc.port;
        let never_splits =
            "has no effect in etcd mode, which keeps all keys in one shard; remove it";

        let rules = [
            (
                PORT,
                port != 0 && is_port_taken,
                "equals server.port or kvstore.grpc.port; the ports must differ",
            ),
            (
                "kvstore.watch.history-time",
                config.watch.history_time.is_zero(),
                "is 0, but etcd mode needs the change log for revisions and watches; remove the setting",
            ),
            ("kvstore.hash-ring.split-at-start", config.hash_ring.split_at_start, never_splits),
            (
                "kvstore.hash-ring.split-after",
                !self.is_default("kvstore.hash-ring.split-after"),
                never_splits,
            ),
            (
                "kvstore.hash-ring.key-group-segments",
                config.hash_ring.key_group_segments > 0,
                never_splits,
            ),
        ];

        let problem = |(key, _, message): (&str, bool, &str)| {
            let index = row(key).expect("the table has the key");
            let origin = Some(self.listing[index].origin.clone());
            Problem { origin, key: key.to_owned(), message: message.to_owned() }
        };
        rules.into_iter().filter(|(_, is_broken, _)| *is_broken).map(problem).collect()
    }
}

/// True if `setting` configures the etcd port, and was given explicitly.
pub(super) fn needs_etcd_mode(setting: &Setting) -> bool {
    let keys = [PORT, ADVERTISE_URL, METRICS_ADDRESS, PROGRESS_NOTIFY_INTERVAL];
    keys.contains(&setting.key.as_str()) && setting.origin != Origin::Default
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Sources, load_settings};

    const ON: &str = "kvstore.etcd.enabled=true";

    fn loaded(set: &[&str]) -> Result<NodeSettings, ConfigError> {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let set = set.iter().map(ToString::to_string).collect();
        load_settings(&Sources { working_dir: directory.path().into(), set, ..Sources::default() })
    }

    fn limits(loaded: &NodeSettings) -> (usize, Duration, u64) {
        let config = &loaded.config;
        (config.limits.value_size, config.watch.history_time, config.watch.history_size)
    }

    #[test]
    fn etcd_mode_raises_only_defaults() {
        let raised = loaded(&[ON]).expect("valid");
        assert_eq!(limits(&raised), (1_536 << 10, Duration::from_hours(1), 1 << 30));

        let explicit = loaded(&[
            ON,
            "kvstore.limits.value-size=1MiB",
            "kvstore.watch.history-time=10m",
            "kvstore.watch.history-size=64MiB",
        ]);
        assert_eq!(limits(&explicit.expect("valid")), limits(&loaded(&[]).expect("valid")));
    }

    #[test]
    fn inherited_etcd_mode_equals_the_flag() {
        let inherited = loaded(&[]).expect("valid").in_etcd_mode().expect("no conflicts");
        let explicit = loaded(&[ON]).expect("valid").fitted_to_volume();

        assert_eq!(inherited.config, explicit.config);
        assert_eq!(
            inherited.config.etcd,
            EtcdSettings { enabled: true, ..EtcdSettings::default() }
        );
        assert_eq!(inherited.explicit_etcd_setting(), None);
    }

    #[test]
    fn settings_that_contradict_etcd_mode_are_rejected() {
        for setting in [
            "kvstore.etcd.port=9090",
            "kvstore.watch.history-time=0",
            "kvstore.hash-ring.split-at-start=true",
            "kvstore.hash-ring.split-after=1m",
            "kvstore.hash-ring.key-group-segments=1",
        ] {
            let error = loaded(&[ON, setting]).expect_err(setting);
            assert!(setting.starts_with(&error.problems[0].key), "{error}");

            let inherited = loaded(&[setting]).expect("valid without the mode").in_etcd_mode();
            assert_eq!(inherited, Err(error));
        }
    }

    #[test]
    fn etcd_port_settings_are_parsed_and_bounded() {
        let url = "kvstore.etcd.advertise-url=https://etcd.example:443";
        let interval = "kvstore.etcd.progress-notify-interval=100ms";
        let settings =
            loaded(&[ON, "kvstore.etcd.port=0", url, interval]).expect("valid").config.etcd;
        assert_eq!(settings.port, 0);
        assert_eq!(settings.advertise_url.as_deref(), Some("https://etcd.example:443"));
        assert_eq!(settings.progress_notify_interval, Duration::from_millis(100));

        assert!(loaded(&[ON, "kvstore.etcd.progress-notify-interval=99ms"]).is_err());
        assert!(loaded(&[ON, "kvstore.etcd.advertise-url=etcd.example:2379"]).is_err());
        assert!(loaded(&[ON, "kvstore.etcd.metrics-address=2381"]).is_err());
    }
}
