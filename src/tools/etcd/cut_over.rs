//! Waits for the operator to confirm that the applications are disconnected from etcd.

use std::io::{self, IsTerminal as _};
use std::path::PathBuf;
use std::thread::{self, JoinHandle};

use super::summary::{Omission, print_omissions};
use crate::error::{Error, Result};
use crate::output::{is_confirmed, print_message};

const QUESTION: &str = "Are all applications disconnected from etcd?";

/// The source of the confirmation.
pub(super) enum CutOver {
    /// The command line has confirmed it.
    Confirmed,
    /// The creation of this file confirms it.
    File(PathBuf),
    /// The operator answers a question. It is asked on a thread, so that the migration keeps
    /// following etcd.
    Prompt(Option<JoinHandle<Result<bool>>>),
}

impl CutOver {
    pub(super) fn new(is_confirmed: bool, file: Option<PathBuf>) -> Result<Self> {
        match file {
            Some(file) if file.exists() => Err(Error::Usage(format!(
                "{} already exists; remove it, and create it once the applications are disconnected from etcd",
                file.display()
            ))),
            Some(file) => Ok(Self::File(file)),
            None if is_confirmed => Ok(Self::Confirmed),
            None if io::stdin().is_terminal() => Ok(Self::Prompt(None)),
            None => Err(Error::Usage(
                "the cut-over needs confirmation, but there is no terminal: add --cut-over-file, or disconnect the applications from etcd and add --yes".to_owned(),
            )),
        }
    }

    /// True if an operator can confirm again after a failed cut-over.
    pub(super) const fn is_interactive(&self) -> bool {
        matches!(self, Self::Prompt(_))
    }

    /// Reports that the migration has caught up, and says what to do next.
    pub(super) fn announce(&self, revision: u64, omitted: &[Omission]) {
        let action = match self {
            Self::Confirmed => return,
            Self::File(file) => format!("create {}", file.display()),
            Self::Prompt(_) => "answer y".to_owned(),
        };

        print_omissions(omitted);
        print_message(&format!(
            "caught up with etcd at revision {revision}; disconnect the applications from etcd, and then {action}"
        ));
    }

    /// Returns true once the cut-over is confirmed. Does not block.
    pub(super) fn poll(&mut self) -> Result<bool> {
        match self {
            Self::Confirmed => Ok(true),
            Self::File(file) => file.try_exists().map_err(|error| {
                Error::Failed(format!("cannot check whether {} exists: {error}", file.display()))
            }),
            Self::Prompt(prompt) => {
                prompt.get_or_insert_with(|| thread::spawn(|| is_confirmed(QUESTION)));
                let Some(answered) = prompt.take_if(|it| it.is_finished()) else {
                    return Ok(false);
                };

                if answered.join().expect("reading a line does not panic")? {
                    Ok(true)
                } else {
                    Err(Error::Failed("cancelled".to_owned()))
                }
            }
        }
    }
}
