//! Explains why a script cannot run. The kernel reports a missing interpreter as if the script
//! itself were missing, and treats the carriage return of a CRLF line ending as part of its name.

use std::env;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::{Path, PathBuf};

/// The length of the longest `#!` line that Linux reads.
const LINE_BYTES_MAX: u64 = 256;

/// Returns the problem with the first line of `program`, if it is a script and has one.
pub(super) fn diagnose(program: &OsStr) -> Option<String> {
    let file = File::open(locate(program)?).ok()?;
    let mut line = String::new();
    BufReader::new(file.take(LINE_BYTES_MAX)).read_line(&mut line).ok()?;

    if line.ends_with("\r\n") && !line.contains('\0') {
        let problem = "the script has Windows (CRLF) line endings; convert them to LF, for example with dos2unix";
        return Some(problem.to_owned());
    }

    let interpreter = line.strip_prefix("#!")?.split_whitespace().next()?;
    let is_missing = matches!(Path::new(interpreter).try_exists(), Ok(false));
    is_missing.then(|| format!("the interpreter {interpreter:?} does not exist; install it, or correct the script's #! line"))
}

/// Finds the regular file that `program` names. A name without a slash is searched for in `PATH`.
fn locate(program: &OsStr) -> Option<PathBuf> {
    if program.as_encoded_bytes().contains(&b'/') {
        return Some(PathBuf::from(program)).filter(|path| path.is_file());
    }

    let directories = env::var_os("PATH")?;
    env::split_paths(&directories).map(|it| it.join(program)).find(|path| path.is_file())
}
