//! Golden scripts that describe a tree and print the picker's choices. After an intended change,
//! run `UPDATE_GOLDENFILES=1 cargo test -p kvstore-storage --lib picker` and review the diff.
//!
//! `table 5 7 a..c 60` adds table 7 to level 5, with keys `a` to `c` and a size of 60 MiB. Other
//! properties are named arguments: `seqnos=10..20` (in level 0, by default ten times the table
//! number), `dense=30` (of 100 blocks), `tombstones=100` and `expiring=50` (of 100 entries),
//! `expires=10..20`, and `deletes=a..c seqno` (a range deletion).
//!
//! `do` executes the last choice, where a merge turns its inputs into one clean table. `begin` and
//! `end 7` do the same in two steps, between which the compaction of table 7 counts as running.
//! `merge 3 4 to=6` starts a merge that the picker did not choose, and `busy 1` starts the deletion
//! of table 1.

use std::error::Error;
use std::fmt::Write as _;
use std::path::Path;

use super::*;
use crate::engine::Seqno;
use crate::engine::lsm::cache::BlockCache;
use crate::engine::lsm::compaction::rules::ReadPoint;
use crate::engine::lsm::files::{FileNumber, TableDirectory};
use crate::engine::lsm::level::Span;
use crate::engine::lsm::open_files::OpenFiles;
use crate::engine::lsm::table::{Properties, RangeDeletions, TableMetadata, TableUid, UpperBound};
use crate::engine::lsm::version::{FlushPoint, LAST_LEVEL};
use crate::util::fs::sim::SimFileSystem;
use crate::util::time::Timestamp;

const SCRIPTS: &str = "engine/lsm/compaction/testscripts";

const MIB: u64 = 1 << 20;

#[test]
fn picker_chooses_as_the_scripts_say() {
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join(SCRIPTS);
    let mut ran = 0;
    for entry in std::fs::read_dir(scripts).expect("there are scripts") {
        let path = entry.expect("an entry").path();
        println!("{}", path.display());
        goldenscript::run(&mut Runner::default(), &path).expect("the script runs");
        ran += 1;
    }
    assert!(ran > 0, "there are scripts");
}

#[derive(goldenscript::Command)]
enum Command {
    /// Begins with an empty tree.
    New {
        #[arg(key)]
        l0: Option<usize>,
        /// The maximum target size of the base level, in MiB. The `table` size is in MiB too.
        #[arg(key)]
        base: Option<u64>,
        #[arg(key)]
        growth: Option<u64>,
        #[arg(key)]
        table: Option<u64>,
    },
    Table {
        level: usize,
        number: u64,
        keys: String,
        megabytes: u64,
        #[arg(key)]
        seqnos: Option<String>,
        #[arg(key, optional)]
        dense: u32,
        #[arg(key, optional)]
        tombstones: u64,
        #[arg(key, optional)]
        expiring: u64,
        #[arg(key)]
        expires: Option<String>,
        #[arg(key)]
        deletes: Option<String>,
    },
    /// Makes the table's upper bound exclusive.
    Open(u64),
    View {
        seqno: u64,
        clock: u64,
    },
    DropViews,
    Clock(u64),
    /// Starts the compaction that the picker chose last.
    Begin,
    /// Finishes the compaction that has this table as an input.
    End(u64),
    /// Begins a merge of these tables.
    Merge {
        tables: Vec<u64>,
        #[arg(key)]
        to: Option<usize>,
    },
    /// Marks exactly these tables as being compacted.
    Busy(Vec<u64>),
    /// Discards all running compactions.
    Idle,
    /// Chooses only urgent work.
    Urgent,
    Choose,
    /// Also considers compactions that only reclaim space.
    Space,
    Manual {
        keys: String,
        #[arg(key)]
        upto: Option<u64>,
        #[arg(key)]
        before: Option<u64>,
    },
    /// Executes the compaction that the picker chose last.
    Do,
    Tree,
    /// Prints the base level, and each level's target size and the pending compaction bytes in MiB.
    Shape,
}

struct Runner {
    directory: Arc<TableDirectory>,
    version: Version,
    options: PickerOptions,
    views: Vec<ReadPoint>,
    clock: Timestamp,
    running: RunningCompactions,
    begun: Vec<(JobNumber, CompactionPlan)>,
    deletions: Vec<(FileNumber, Vec<Fragment>)>,
    last: Option<CompactionPlan>,
}

impl Default for Runner {
    fn default() -> Self {
        let fs = Arc::new(SimFileSystem::new(1));
        let directory =
            TableDirectory::new(OpenFiles::new(fs, 8), "/engine".into(), BlockCache::new(0), 1);
        // Number merge outputs from 100, so that they do not collide with table numbers in the
        // script.
        directory.skip(FileNumber(99));
        let flushed = Some(FlushPoint { seqno: Seqno(1_000_000), ..FlushPoint::default() });
        let edit = VersionEdit { flushed, ..VersionEdit::default() };
        let (version, _) = Version::default().apply(&edit, &directory).expect("it fits");
        Self {
            directory,
            version,
            options: PickerOptions::default(),
            views: Vec::new(),
            clock: Timestamp::BEGINNING,
            running: RunningCompactions::default(),
            begun: Vec::new(),
            deletions: Vec::new(),
            last: None,
        }
    }
}

/// Splits `a..c` into its two parts.
fn pair(text: &str) -> Result<(&str, &str), String> {
    text.split_once("..").ok_or_else(|| format!("{text:?} is not a range"))
}

fn number(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("{text:?} is not a number"))
}

impl Runner {
    fn apply(&mut self, edit: &VersionEdit) -> Result<(), String> {
        let (version, removed) = self.version.apply(edit, &self.directory)?;
        self.version = version;
        self.deletions.retain(|(of, _)| removed.iter().all(|table| table.number() != *of));
        Ok(())
    }

    fn add(
        &mut self,
        level: usize,
        number: FileNumber,
        properties: Properties,
        bytes: u64,
    ) -> Result<(), String> {
        let metadata = TableMetadata { uid: TableUid(0), size_bytes: bytes, properties };
        let added = vec![AddedTable { level, number, metadata }];
        self.apply(&VersionEdit { added, ..VersionEdit::default() })
    }

    fn with<R>(&self, scope: Scope, ask: impl FnOnce(&PickerContext<'_>) -> R) -> R {
        let readers = Readers::new(&self.views, self.clock);
        let deletions: Vec<_> = self.deletions.iter().map(|(_, run)| run.clone()).collect();
        ask(&PickerContext {
            running: &self.running,
            readers: &readers,
            deletions: &deletions,
            scope,
        })
    }

    fn choose(&mut self, scope: Scope) -> String {
        let chosen = self.with(scope, |hints| choose(&self.version, &self.options, hints));
        let Some((reason, choice)) = chosen else { return "nothing".to_owned() };
        let text = format!("{reason:?}: {}", show(&choice));
        self.last = Some(choice);
        text
    }

    fn manual(&mut self, manual: &ManualCompaction) -> String {
        let ask =
            |hints: &PickerContext<'_>| choose_manual(&self.version, &self.options, hints, manual);
        match self.with(Scope::Size, ask) {
            ManualStep::Do(choice) => {
                let text = show(&choice);
                self.last = Some(choice);
                text
            }
            other => format!("{other:?}").to_lowercase(),
        }
    }

    fn last(&mut self) -> Result<CompactionPlan, String> {
        self.last.take().ok_or_else(|| "nothing was chosen, or it is done already".to_owned())
    }

    fn begin(&mut self, choice: CompactionPlan) {
        self.begun.push((self.running.begin(choice.clone()), choice));
    }

    fn end(&mut self, table: u64) -> Result<(), String> {
        let takes = |(_, choice): &(JobNumber, CompactionPlan)| {
            choice.tables().any(|taken| taken.number().0 == table)
        };
        let at = self.begun.iter().position(takes).ok_or("nothing takes it")?;
        let (number, choice) = self.begun.swap_remove(at);
        self.running.end(number);
        self.act(choice)
    }

    fn idle(&mut self) {
        self.begun.clear();
        self.running = RunningCompactions::default();
    }

    /// Returns a separate compaction input for each table whose file number is in `numbers`.
    fn inputs(&self, numbers: &[u64]) -> Result<Vec<Input>, String> {
        let find = |&number: &u64| {
            let (level, table) = self
                .version
                .tables()
                .find(|(_, table)| table.number().0 == number)
                .ok_or_else(|| format!("no table {number}"))?;
            Ok(Input { level, tables: vec![Arc::clone(table)] })
        };
        numbers.iter().map(find).collect()
    }

    fn act(&mut self, choice: CompactionPlan) -> Result<(), String> {
        let edit = choice.edit();
        let hull = Span::hull(choice.tables()).ok_or("nothing is in it")?;
        let CompactionPlan::Merge { to, .. } = choice else { return self.apply(&edit) };
        let (end, inclusive) = hull.end.ok_or("a table has an end")?;
        let properties = Properties {
            entries: 100,
            distinct_keys: 100,
            data_blocks: 100,
            smallest: hull.start.to_vec(),
            largest: UpperBound { key: end.to_vec(), inclusive },
            ..Properties::default()
        };
        let bytes = choice.tables().map(|table| table.size_bytes()).sum();
        self.apply(&edit)?;
        let (number, _) = self.directory.allocate();
        self.add(to, number, properties, bytes)
    }

    fn tree(&self) -> String {
        let mut text = String::new();
        for (number, level) in self.version.levels().iter().enumerate() {
            if level.is_empty() {
                continue;
            }
            write!(text, "L{number}").expect("a string takes any text");
            for table in level.tables() {
                let properties = table.properties();
                let (number, bytes) = (table.number().0, table.size_bytes() / MIB);
                let start = properties.smallest.escape_ascii();
                let end = properties.largest.key.escape_ascii();
                write!(text, "  {number}:{start}..{end}({bytes})")
                    .expect("a string takes any text");
            }
            text.push('\n');
        }
        text
    }

    fn shape(&self) -> String {
        let shape = Shape::of(&self.version, &self.options);
        let targets = (1..=LAST_LEVEL).map(|level| shape.target_bytes(level) / MIB);
        let targets: Vec<_> = targets.map(|target| target.to_string()).collect();
        let debt = debt_bytes(&self.version, &self.options) / MIB;
        format!("base L{}, L1.. may hold {}, debt {debt}", shape.base(), targets.join(" "))
    }

    #[expect(clippy::too_many_lines, reason = "one arm for each command of the scripts")]
    fn execute(&mut self, command: &Command) -> Result<String, Box<dyn Error>> {
        let mut output = String::new();
        match command {
            Command::New { l0, base, growth, table } => {
                *self = Self::default();
                let options = &mut self.options;
                options.l0_tables = l0.unwrap_or(options.l0_tables);
                options.base_bytes = base.map_or(options.base_bytes, |base| base * MIB);
                options.growth = growth.unwrap_or(options.growth);
                options.table_bytes = table.map_or(options.table_bytes, |table| table * MIB);
            }
            Command::Table {
                level,
                number: table,
                keys,
                megabytes,
                seqnos,
                dense,
                tombstones,
                expiring,
                expires,
                deletes,
            } => {
                let (start, end) = pair(keys)?;
                let default = if *level == 0 { table * 10 } else { 0 };
                let (seqno_min, seqno_max) = match seqnos {
                    Some(seqnos) => (number(pair(seqnos)?.0)?, number(pair(seqnos)?.1)?),
                    None => (default, default),
                };
                let time = |text: &str| number(text).map(Timestamp::from_millis);
                let (earliest_expiry, latest_expiry) = match expires {
                    Some(expires) => (Some(time(pair(expires)?.0)?), Some(time(pair(expires)?.1)?)),
                    None => (None, None),
                };
                let properties = Properties {
                    entries: 100,
                    distinct_keys: 100,
                    data_blocks: 100,
                    deletions: *tombstones,
                    expiring: *expiring,
                    dense_blocks: *dense,
                    range_deletions: u64::from(deletes.is_some()),
                    seqno_min: Seqno(seqno_min),
                    seqno_max: Seqno(seqno_max),
                    earliest_expiry,
                    latest_expiry,
                    smallest: start.into(),
                    largest: UpperBound { key: end.into(), inclusive: true },
                    ..Properties::default()
                };
                self.add(*level, FileNumber(*table), properties, megabytes * MIB)?;
                if let Some(deletes) = deletes {
                    let (keys, seqno) = deletes.split_once(' ').ok_or("no seqno")?;
                    let (start, end) = pair(keys)?;
                    let deletion = (start.into(), end.into(), Seqno(number(seqno)?));
                    let run = RangeDeletions::fragment(&[deletion]).fragments().to_vec();
                    self.deletions.push((FileNumber(*table), run));
                }
            }
            Command::Open(table) => {
                let found = self.version.tables().find(|(_, t)| t.number().0 == *table);
                let (level, found) = found.ok_or("no such table")?;
                let (number, mut metadata) = (found.number(), found.metadata().clone());
                metadata.properties.largest.inclusive = false;
                let removed = vec![(level, number)];
                self.apply(&VersionEdit { removed, ..VersionEdit::default() })?;
                self.add(level, number, metadata.properties, metadata.size_bytes)?;
            }
            Command::View { seqno, clock } => {
                let (seqno, clock) = (Seqno(*seqno), Timestamp::from_millis(*clock));
                self.views.push(ReadPoint { seqno, clock });
            }
            Command::DropViews => self.views.clear(),
            Command::Clock(clock) => self.clock = Timestamp::from_millis(*clock),
            Command::Begin => {
                let choice = self.last()?;
                self.begin(choice);
            }
            Command::End(table) => self.end(*table)?,
            Command::Merge { tables, to } => {
                let to = to.ok_or("no level to merge to")?;
                let inputs = self.inputs(tables)?;
                self.begin(CompactionPlan::Merge { inputs, to });
            }
            Command::Busy(numbers) => {
                self.idle();
                let inputs = self.inputs(numbers)?;
                self.begin(CompactionPlan::Delete(inputs));
            }
            Command::Idle => self.idle(),
            Command::Urgent => output = self.choose(Scope::LevelZero),
            Command::Choose => output = self.choose(Scope::Size),
            Command::Space => output = self.choose(Scope::Space),
            Command::Manual { keys, upto, before } => {
                let (start, end) = pair(keys)?;
                output = self.manual(&ManualCompaction {
                    start: start.into(),
                    end: (!end.is_empty()).then(|| end.into()),
                    upto: Seqno(upto.unwrap_or(1_000_000)),
                    before: FileNumber(before.unwrap_or(100)),
                });
            }
            Command::Do => {
                let choice = self.last()?;
                self.act(choice)?;
            }
            Command::Tree => output = self.tree(),
            Command::Shape => output = self.shape(),
        }
        Ok(output)
    }
}

impl goldenscript::Runner for Runner {
    type Command = Command;

    fn run(
        &mut self,
        command: &Command,
        _: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        self.execute(command)
    }
}

fn show(choice: &CompactionPlan) -> String {
    let input = |input: &Input| {
        let numbers = input.tables.iter().map(|table| table.number().0.to_string());
        format!("L{} [{}]", input.level, numbers.collect::<Vec<_>>().join(" "))
    };
    let inputs: Vec<_> = choice.inputs().iter().map(input).collect();
    let inputs = inputs.join(" + ");
    match choice {
        CompactionPlan::Move { to, .. } => format!("move {inputs} -> L{to}"),
        CompactionPlan::Delete(_) => format!("delete {inputs}"),
        CompactionPlan::Merge { to, .. } => format!("merge {inputs} -> L{to}"),
    }
}
