//! The options of `backup restore` that select keys for a restore into a live cluster.

use kvstore_backup::{ConflictPolicy, PrefixRestore};
use kvstore_core::command::etcd::notation;
use kvstore_tools::error::{Error, Result};
use kvstore_tools::notation::{Notation, etcd_key};

/// The group `part` has the options that make a restore a live one.
#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("part").multiple(true))]
#[command(group = clap::ArgGroup::new("native_keys").multiple(true).conflicts_with("etcd_keys"))]
#[command(group = clap::ArgGroup::new("etcd_keys").multiple(true))]
#[command(group = clap::ArgGroup::new("bounds").multiple(true).conflicts_with("to"))]
pub(super) struct KeySelection {
    /// Restore only keys with this prefix; the cluster does not have to be empty
    #[arg(long, value_name = "TEXT", groups = ["part", "native_keys"])]
    prefix: Option<String>,
    /// Restore only keys from this whole key on
    #[arg(long, value_name = "KEY", groups = ["part", "native_keys", "bounds"])]
    start: Option<String>,
    /// Restore only keys before this whole key
    #[arg(long, value_name = "KEY", groups = ["part", "native_keys", "bounds"])]
    end: Option<String>,
    /// Like --prefix, for etcd mode: the prefix and --to are UTF-8, where \xNN stands for any byte
    #[arg(long, value_name = "TEXT", groups = ["part", "etcd_keys"], value_parser = etcd_key())]
    etcd_prefix: Option<String>,
    /// Like --start, in the notation of --etcd-prefix
    #[arg(long, value_name = "KEY", groups = ["part", "etcd_keys", "bounds"], value_parser = etcd_key())]
    etcd_start: Option<String>,
    /// Like --end, in the notation of --etcd-prefix
    #[arg(long, value_name = "KEY", groups = ["part", "etcd_keys", "bounds"], value_parser = etcd_key())]
    etcd_end: Option<String>,
    /// Like --prefix, but restore every key in the backup
    #[arg(long, group = "part", conflicts_with_all = ["native_keys", "etcd_keys"])]
    all: bool,
    /// Replace the prefix of the restored keys with this one
    #[arg(long, value_name = "TEXT", requires = "part")]
    to: Option<String>,
}

impl KeySelection {
    pub(super) const fn is_etcd(&self) -> bool {
        self.etcd_prefix.is_some() || self.etcd_start.is_some() || self.etcd_end.is_some()
    }

    fn prefix(&self) -> Option<&str> {
        self.prefix.as_deref().or(self.etcd_prefix.as_deref())
    }

    fn start(&self) -> Option<&str> {
        self.start.as_deref().or(self.etcd_start.as_deref())
    }

    fn end(&self) -> Option<&str> {
        self.end.as_deref().or(self.etcd_end.as_deref())
    }

    /// Returns the name of an option that selects keys, or `None` for a full restore.
    pub(super) fn first_option(&self) -> Option<&'static str> {
        let options =
            [("--prefix", self.prefix()), ("--start", self.start()), ("--end", self.end())];
        let given = options.into_iter().find_map(|(name, value)| value.map(|_| name));
        given.or(self.all.then_some("--all"))
    }

    /// Rejects a selection that is probably a mistake, such as an unset shell variable.
    pub(super) fn check(&self, is_exact: bool) -> Result<()> {
        let usage = |message: &str| Err(Error::Usage(message.to_owned()));
        if is_exact && self.prefix() == Some("") {
            return usage("--prefix is empty; to make every key match the backup, use --all");
        }
        if is_exact && self.to.as_deref() == Some("") && !self.all {
            return usage(
                "--to is empty, so --existing exact would delete every other key of the cluster; use --existing replace",
            );
        }

        let prefix = self.prefix().unwrap_or_default();
        for (name, bound) in [("--start", self.start()), ("--end", self.end())] {
            match bound {
                Some("") => return usage(&format!("{name} is empty; omit it for an open range")),
                Some(bound) if !bound.starts_with(prefix) => {
                    let whole = format!("{prefix}{bound}");
                    return usage(&format!(
                        "{name} {bound:?} does not begin with the prefix; a bound is a whole key, such as {whole:?}"
                    ));
                }
                _ => {}
            }
        }
        if self.start().zip(self.end()).is_some_and(|(start, end)| start >= end) {
            return usage("--end must sort after --start");
        }
        Ok(())
    }

    /// Returns the keys to restore, or `None` for a full restore.
    pub(super) fn part(&self, existing: ConflictPolicy) -> Option<PrefixRestore> {
        self.first_option()?;

        let [prefix, start, end] =
            [self.prefix(), self.start(), self.end()].map(|it| it.unwrap_or_default().to_owned());
        let to = match &self.to {
            Some(to) if self.is_etcd() => notation::parse(to.as_bytes()),
            Some(to) => to.clone(),
            None => prefix.clone(),
        };
        Some(PrefixRestore { prefix, to, start, end, existing })
    }
}

/// Describes the keys under `prefix` within the bounds of `part`, such as ` under "a/" from "a/1"`.
/// The result is empty for all keys.
pub(super) fn describe(prefix: &str, part: &PrefixRestore, notation: Notation) -> String {
    let limits =
        [(" under", prefix), (" from", part.start.as_str()), (" before", part.end.as_str())];
    let limits = limits.into_iter().filter(|(_, key)| !key.is_empty());
    limits.map(|(word, key)| [word, &notation.quoted_key(key)].join(" ")).collect()
}
