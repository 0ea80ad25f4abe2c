//! [`LoadedConfig`], the released form of [`NodeSettings`], and the conversions between the two.

use std::time::Duration;

use crate::etcd::needs_etcd_mode;
use crate::{
    Config, ConfigError, EtcdSettings, KEYS, NodeSettings, Setting, Sources, load_settings,
};

/// A valid configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadedConfig {
    /// The parsed values of all settings.
    pub config: Config,
    /// All values with their origin: the keys in the order of [`KEYS`], then loggers, then ignored
    /// keys.
    pub settings: Vec<Setting>,
    /// Informational messages to log. They list the files that were read or searched for, the
    /// profiles that have no file, and the ignored keys of other applications.
    pub notes: Vec<String>,
    /// Warnings to log about values that may not do what the user intended.
    pub warnings: Vec<String>,
}

/// Loads and validates the configuration from all layers. On failure, the error lists every
/// problem.
pub fn load(sources: &Sources) -> Result<LoadedConfig, ConfigError> {
    load_settings(sources).map(NodeSettings::into_loaded)
}

impl NodeSettings {
    /// Converts a released configuration, including a program's edits to `loaded.config`.
    ///
    /// [`LoadedConfig`] carries the settings outside [`Config`] only as text, so they pass through
    /// their setters again. Secrets are skipped, because their text is masked.
    pub fn from_loaded(loaded: &LoadedConfig) -> Self {
        let LoadedConfig { config, settings: listing, notes, mut warnings } = loaded.clone();

        let mut settings = Self::default();
        for key in KEYS.iter().filter(|key| !key.secret) {
            let Some(listed) = listing.iter().find(|listed| listed.key == key.path) else {
                continue;
            };

            // Only text that a program has edited can be invalid.
            let text = listed.value.trim();
            if key.apply(&mut settings, text).is_err() && text != key.default {
                warnings.push(format!("{}: the invalid value {text:?} is ignored", key.path));
            }
        }

        Self { base: config, listing, notes, warnings, ..settings }
    }

    /// Completes `config` with the defaults of all other settings. The listing shows only defaults.
    pub fn from_config(config: &Config) -> Self {
        Self { base: config.clone(), ..Self::default() }
    }

    fn into_loaded(self) -> LoadedConfig {
        let Self { base, listing, notes, warnings, .. } = self;
        LoadedConfig { config: base, settings: listing, notes, warnings }
    }
}

#[doc(hidden)]
impl LoadedConfig {
    /// Returns the settings of etcd mode.
    pub fn etcd(&self) -> EtcdSettings {
        NodeSettings::from_loaded(self).etcd
    }

    /// See [`NodeSettings::explicit_etcd_setting`].
    pub fn explicit_etcd_setting(&self) -> Option<&Setting> {
        self.settings.iter().find(|setting| needs_etcd_mode(setting))
    }

    /// See [`NodeSettings::in_etcd_mode`].
    pub fn in_etcd_mode(&self) -> Result<Self, ConfigError> {
        NodeSettings::from_loaded(self).in_etcd_mode().map(NodeSettings::into_loaded)
    }
}

impl LoadedConfig {
    /// See [`NodeSettings::fitted_to_volume`].
    #[doc(hidden)]
    #[must_use]
    pub fn fitted_to_volume(self) -> Self {
        NodeSettings::from_loaded(&self).fitted_to_volume().into_loaded()
    }

    /// See [`NodeSettings::archived_history_limits`].
    #[doc(hidden)]
    pub fn archived_history_limits(&self) -> (Duration, u64) {
        NodeSettings::from_loaded(self).archived_history_limits()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conversion_keeps_all_settings_and_a_programs_edits() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let set = [
            "kvstore.etcd.enabled=true",
            "kvstore.etcd.port=2400",
            "kvstore.cluster.secret=hunter2",
            "server.port=8001",
        ];
        let set = set.map(str::to_owned).to_vec();
        let sources = Sources { working_dir: directory.path().into(), set, ..Sources::default() };
        let mut loaded = load(&sources).expect("valid");
        assert_eq!(NodeSettings::from_loaded(&loaded), load_settings(&sources).expect("valid"));

        loaded.config.server.port = 8002;
        let settings = NodeSettings::from_loaded(&loaded);
        assert_eq!((settings.base.server.port, settings.etcd.port), (8002, 2400));
    }

    /// A secret outside `Config` would be lost in a program that embeds the server.
    #[test]
    fn conversion_keeps_every_secret() {
        for key in KEYS.iter().filter(|key| key.secret) {
            let mut settings = NodeSettings::default();
            key.apply(&mut settings, "name=value").expect(key.path);

            let converted = NodeSettings::from_loaded(&settings.clone().into_loaded());
            assert_eq!(converted, settings, "{}", key.path);
        }
    }
}
