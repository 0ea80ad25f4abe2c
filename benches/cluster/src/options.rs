//! Parses `name=value` command-line arguments.

use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::binary::{Binary, resolve};
use crate::rows::{COST_ROWS, ROWS, Row, SCALING_ROWS};
use crate::scaling::Plan;
use crate::{Outcome, System, apps, cost};

/// The help text, including the defaults.
pub const USAGE: &str = "\
cluster [quick] [name=value ...]
  systems=LIST       etcd, kvstore; default both
  rows=LIST          workloads to run, comma-separated, * is a wildcard; default *
  rounds=NUMBER      how often each row is measured; default 5
  seconds=NUMBER     how long a row is measured; default 5
  warm-up=SECONDS    warm-up time before each measurement; default 1
  clients=NUMBER     concurrent clients, unless the row sets its own count; default 64
  connections=NUMBER connections per node; default 2
  threads=NUMBER     client threads; default 1
  nodes=NUMBER       nodes per system, 1 to 9; default 3
  n=NUMBER           keys; default 100000
  seed=NUMBER        random seed; default: different for each run
  dir=PATH           data directory, on a real disk; default target/data in this package
  kvstore=LIST       server binaries to compare; default target/dist/kvstore of this repository
  etcd=PATH          server binary; default etcd
  svg=PATH           a chart of the throughput relative to etcd; default: no chart
  set=KEY=VALUE      a setting of kvstore; may be repeated
  idle=SECONDS       measures idle nodes for this long instead of the rows
  watchers=NUMBER    measures watches with this many watchers instead of the rows
  quick              n=2000 rounds=1 seconds=1, for a smoke test

cluster apps [name=value ...]
  Measures leases, locks, patches and filters. Takes rows, rounds, seconds, warm-up, threads,
  nodes, dir, kvstore (one binary), etcd and set.

cluster scaling [quick] [name=value ...]
  Measures kvstore clusters of several sizes, with a CPU quota for each node. Takes the options
  above except systems, etcd, idle and watchers. The defaults are n=20000 rounds=3 seconds=3.
  nodes=LIST         NODES grows from three nodes, NODES/SHARDS is then resharded, and
                     NODES/SHARDS/new starts that way; ratios need 3; default 3,4,6/2,6/6,9/3,9/9
  clients=NUMBER     concurrent clients per node; default 128
  quota=PERCENT      share of one core for each node, at least 5, or none; default 15
  cgroup=PATH        parent of the nodes' cgroups; default: found in /sys/fs/cgroup
  svg=PATH           the chart; default scaling.svg in the data directory
  profile=PATH       directory for a perf profile of each row; default: no profiles

cluster cost [name=value ...]
  Counts instructions, allocations, system calls and wake-ups per request, and compares each binary
  with the preceding one. Needs Valgrind. Takes rows, nodes (1 to 3), n, seed, dir, kvstore
  and set. The defaults are n=2000 seed=1.
  requests=NUMBER    requests per node and row, times 8 for small reads; default 20, or 300
                     with nodes=1
  profile=PATH       directory for the callgrind files; default: not kept
  growth=ACTION      fail or report, if a count grew by more than its tolerance; default fail";

/// Maximum value of `nodes=`.
const NODES_MAX: u64 = 9;

#[derive(Debug, Clone)]
pub struct Options {
    pub systems: Vec<System>,
    pub patterns: Vec<String>,
    pub rounds: usize,
    pub time: Duration,
    pub warm_up: Duration,
    pub clients: usize,
    pub connections: usize,
    pub threads: usize,
    pub nodes: usize,
    pub keys: u64,
    pub seed: u64,
    pub directory: PathBuf,
    pub binaries: Vec<Binary>,
    /// The binary that a new kvstore cluster runs. Initially the first of `binaries`.
    pub kvstore: PathBuf,
    pub etcd: PathBuf,
    pub svg: Option<PathBuf>,
    pub settings: Vec<String>,
    pub idle: Option<Duration>,
    pub watchers: Option<usize>,
    pub scaling: Option<Plan>,
    pub cost: Option<cost::Plan>,
    pub apps: bool,
}

impl Options {
    pub fn parse(arguments: impl Iterator<Item = String>) -> Outcome<Self> {
        let package = Path::new(env!("CARGO_MANIFEST_DIR"));
        let kvstore = package.join("../../target/dist/kvstore");
        let mut options = Self {
            systems: System::ALL.to_vec(),
            patterns: vec!["*".to_owned()],
            rounds: 5,
            time: Duration::from_secs(5),
            warm_up: Duration::from_secs(1),
            clients: 64,
            connections: 2,
            threads: 1,
            nodes: 3,
            keys: 100_000,
            seed: RandomState::new().build_hasher().finish(),
            directory: package.join("target/data"),
            binaries: Binary::list(&[&kvstore])?,
            kvstore,
            etcd: "etcd".into(),
            svg: None,
            settings: Vec::new(),
            idle: None,
            watchers: None,
            scaling: None,
            cost: None,
            apps: false,
        };
        let mut arguments = arguments.peekable();
        if arguments.next_if_eq("scaling").is_some() {
            options.scaling = Some(Plan::new());
            options.systems = vec![System::Kvstore];
            (options.keys, options.clients) = (20_000, 128);
            (options.rounds, options.time) = (3, Duration::from_secs(3));
        } else if arguments.next_if_eq("cost").is_some() {
            options.cost = Some(cost::Plan::new());
            options.systems = vec![System::Kvstore];
            options.keys = 2_000;
            options.seed = 1;
        } else {
            options.apps = arguments.next_if_eq("apps").is_some();
        }
        for argument in arguments {
            options.take(&argument).map_err(|error| format!("{argument}: {error}\n{USAGE}"))?;
        }
        options.check_keys()?;
        options.check_comparison()?;
        // Absolute, because each server runs in its own working directory.
        options.directory = std::path::absolute(&options.directory)?;
        Ok(options)
    }

    fn take(&mut self, argument: &str) -> Outcome<()> {
        if argument == "quick" && self.cost.is_none() {
            (self.keys, self.rounds, self.time) = (2_000, 1, Duration::from_secs(1));
            return Ok(());
        }
        let (name, value) = argument.split_once('=').ok_or("unknown argument")?;
        if let Some(plan) = &mut self.scaling
            && plan.take(name, value)?
        {
            return Ok(());
        }
        if let Some(plan) = &mut self.cost
            && plan.take(name, value)?
        {
            return Ok(());
        }
        let whole = |largest| whole(value, largest);
        let seconds = || -> Outcome<Duration> {
            Duration::try_from_secs_f64(value.parse()?).map_err(Into::into)
        };
        match name {
            "systems" | "clients" | "connections" | "n" | "seed" | "watchers" | "idle"
                if self.apps =>
            {
                return Err("does not apply to `cluster apps`".into());
            }
            "rows" if self.apps => self.patterns = patterns(value, &apps::names())?,
            "systems" => self.systems = value.split(',').map(system).collect::<Outcome<_>>()?,
            "rows" => {
                let names: Vec<_> = self.rows().iter().map(|row| row.name).collect();
                self.patterns = patterns(value, &names)?;
            }
            "rounds" => self.rounds = whole(1_000)?,
            "seconds" => self.time = seconds()?.max(Duration::from_millis(100)),
            "warm-up" => self.warm_up = seconds()?,
            "clients" => self.clients = whole(10_000)?,
            "connections" => self.connections = whole(1_000)?,
            "threads" => self.threads = whole(1_000)?,
            "nodes" => self.nodes = whole(NODES_MAX)?,
            "n" => self.keys = whole(1_000_000_000)? as u64,
            "seed" => self.seed = value.parse()?,
            "dir" => self.directory = value.into(),
            "kvstore" => {
                self.binaries = Binary::list(&value.split(',').map(Path::new).collect::<Vec<_>>())?;
                self.kvstore = self.binaries[0].path.clone();
            }
            "etcd" => self.etcd = resolve(Path::new(value))?,
            "svg" => self.svg = Some(value.into()),
            "set" => self.settings.push(value.to_owned()),
            "watchers" => self.watchers = Some(whole(10_000)?),
            "idle" => self.idle = Some(seconds()?.max(Duration::from_secs(1))),
            _ => return Err("unknown argument".into()),
        }
        Ok(())
    }

    /// Fails if the selected benchmark cannot use the list of binaries or draw the chart.
    fn check_comparison(&self) -> Outcome<()> {
        let measures_rows = !self.apps && self.idle.is_none() && self.watchers.is_none();
        if !measures_rows && (self.binaries.len() > 1 || self.svg.is_some()) {
            return Err("apps, idle= and watchers= take one kvstore binary, and no svg=".into());
        }
        if self.binaries.len() > 1 && !self.systems.contains(&System::Kvstore) {
            return Err("kvstore=LIST needs kvstore in systems=".into());
        }
        if self.svg.is_some() && self.scaling.is_none() && !self.has_both_systems() {
            return Err("svg= draws ratios to etcd, so systems= must include both systems".into());
        }
        Ok(())
    }

    pub fn has_both_systems(&self) -> bool {
        System::ALL.iter().all(|system| self.systems.contains(system))
    }

    /// Fails if a selected workload needs more keys than the benchmark preloads.
    fn check_keys(&self) -> Outcome<()> {
        let mut rows = self.rows().iter().filter(|row| self.idle.is_none() && self.wants(row.name));
        match rows.find(|row| row.keys_min() > self.keys) {
            Some(row) => {
                let (name, needed, keys) = (row.name, row.keys_min(), self.keys);
                Err(format!("n={keys}: row {name} needs {needed} keys or more").into())
            }
            None => Ok(()),
        }
    }

    /// Returns the workloads that `rows=` selects from.
    fn rows(&self) -> &'static [Row] {
        match (&self.scaling, &self.cost) {
            (Some(_), _) => &SCALING_ROWS,
            (_, Some(_)) => &COST_ROWS,
            _ => &ROWS,
        }
    }

    pub fn wants(&self, row: &str) -> bool {
        self.patterns.iter().any(|pattern| matches(pattern, row))
    }

    /// Returns these options for clusters that run the binary at this position in `kvstore=LIST`.
    pub fn with_binary(&self, binary: usize) -> Self {
        Self { kvstore: self.binaries[binary].path.clone(), ..self.clone() }
    }

    /// Returns the path of a system's binary.
    pub fn program(&self, system: System) -> &Path {
        match system {
            System::Etcd => &self.etcd,
            System::Kvstore => &self.kvstore,
        }
    }
}

/// Parses a number from 1 to `largest`.
pub fn whole(value: &str, largest: u64) -> Outcome<usize> {
    let number: u64 = value.replace('_', "").parse()?;
    if !(1..=largest).contains(&number) {
        return Err(format!("must be between 1 and {largest}").into());
    }
    Ok(usize::try_from(number)?)
}

fn system(name: &str) -> Outcome<System> {
    System::ALL
        .into_iter()
        .find(|system| system.name() == name)
        .ok_or_else(|| format!("unknown system {name}; expected etcd or kvstore").into())
}

fn patterns(list: &str, names: &[&str]) -> Outcome<Vec<String>> {
    let patterns: Vec<String> = list.split(',').map(str::to_owned).collect();
    for pattern in &patterns {
        if !names.iter().any(|name| matches(pattern, name)) {
            return Err(format!("no row matches {pattern}; available: {}", names.join(", ")).into());
        }
    }
    Ok(patterns)
}

/// True if `name` matches `pattern`, in which `*` is a wildcard.
fn matches(pattern: &str, name: &str) -> bool {
    let Some((head, tail)) = pattern.split_once('*') else { return pattern == name };
    name.strip_prefix(head)
        .is_some_and(|rest| (0..=rest.len()).any(|skipped| matches(tail, &rest[skipped..])))
}
