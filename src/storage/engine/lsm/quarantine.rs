//! Quarantines the files of corrupt engines, so that an operator can examine them.
//!
//! The directory `engine-N` of the engine NAME is renamed to `NAME.engine-N.damaged`, which
//! recovery ignores. The newest [`KEPT_MAX`] directories are kept, and older ones are deleted.

use std::path::{Path, PathBuf};

use super::catalogue::EngineId;
use super::recovery::erase;
use crate::engine::{Error, Result};
use crate::util::fs::{DAMAGED, FileSystem, Operation};

/// Maximum number of quarantined engines. Each may be as large as an entire shard.
const KEPT_MAX: usize = 3;

/// Renames the directory of engine `id`, durably, and returns its new path. The engine must be
/// closed.
pub(super) fn set_aside(
    fs: &dyn FileSystem,
    directory: &Path,
    name: &str,
    id: EngineId,
) -> Result<PathBuf> {
    let from = directory.join(id.directory_name());
    let to = directory.join(format!("{name}.{}{DAMAGED}", id.directory_name()));
    match fs.rename(&from, &to) {
        // An earlier, interrupted attempt has already renamed the directory.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        renamed => renamed.map_err(|error| Error::io(Operation::Rename, &from, error))?,
    }
    let names = fs.list(directory).map_err(|error| Error::io(Operation::List, directory, error))?;
    let mut kept: Vec<_> = names.iter().filter_map(|name| Some((number(name)?, name))).collect();
    kept.sort_unstable();
    for (_, name) in kept.iter().rev().skip(KEPT_MAX) {
        erase(fs, &directory.join(name))?;
    }
    fs.sync_dir(directory).map_err(|error| Error::io(Operation::SyncDir, directory, error))?;
    Ok(to)
}

/// Parses the engine id from the name of a quarantine directory.
fn number(name: &str) -> Option<EngineId> {
    EngineId::parse(name.strip_suffix(DAMAGED)?.rsplit_once('.')?.1)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::engine::lsm::{LsmEnvironment, LsmOptions};
    use crate::engine::testing::{put, value};
    use crate::engine::{Durability, Environment as _};
    use crate::util::fs::sim::SimFileSystem;

    fn open(fs: &SimFileSystem) -> LsmEnvironment {
        let options = LsmOptions { threads: 0, log: false, ..LsmOptions::tiny(3) };
        LsmEnvironment::open(Arc::new(fs.clone()), "/engines", options).expect("opens")
    }

    #[test]
    fn corrupt_engine_is_quarantined_without_affecting_others() {
        let fs = SimFileSystem::new(1);
        for round in 1..=KEPT_MAX + 2 {
            let environment = open(&fs);
            for name in ["sound", "bent"] {
                let engine = environment.open(name).expect("opens");
                engine.write(&put(b"k", b"v"), Durability::None).expect("there is room");
                engine.flush().expect("there is room");
            }
            drop(environment);
            let directory = format!("engine-{}", round + 1);
            let file = Path::new("/engines").join(&directory).join("CURRENT");
            fs.corrupt(&file, 3, 1).expect("it is there");

            let environment = open(&fs);
            let sound = environment.open("sound").expect("opens");
            assert_eq!(value(&*sound, b"k").as_deref(), Some(&b"v"[..]));
            match environment.open("bent").map(drop) {
                Err(Error::Corruption { file: named, .. }) => assert_eq!(named, file),
                other => panic!("{other:?}"),
            }
            let aside = environment.set_aside("bent").expect("it is closed").expect("it has files");
            assert_eq!(aside, Path::new("/engines").join(format!("bent.{directory}.damaged")));
            let names = fs.list("/engines".as_ref()).expect("it is there");
            let kept = names.iter().filter(|name| name.ends_with(DAMAGED)).count();
            assert_eq!(kept, round.min(KEPT_MAX), "{names:?}");
            assert!(fs.exists(&aside.join("CURRENT")).expect("it is there"));
            let new = environment.open("bent").expect("a new one");
            assert_eq!(value(&*new, b"k"), None);
        }
    }
}
