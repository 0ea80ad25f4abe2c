//! Command errors. Each has an exit code and a message, which
//! [`print_message`](super::output::print_message) prints.

use std::fmt::{self, Write as _};
use std::process::ExitCode;

use kvstore_backup as backup;
use kvstore_bench as bench;
use kvstore_config::ConfigError;
use kvstore_net::{Endpoint, Failure};
use kvstore_server as server;

/// The result of a command.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason why a command failed.
#[derive(Debug)]
pub enum Error {
    /// The node rejected the request, or no node responded.
    Call(Failure),
    /// The key does not exist.
    KeyNotFound(String),
    /// The configuration is invalid. Displays one line per problem.
    Config(ConfigError),
    /// The command line is invalid.
    Usage(String),
    /// Any other failure. The message has no final period.
    Failed(String),
    /// The failure has already been printed, so only the exit code remains to be set.
    AlreadyReported,
    /// An error with a specific exit code. For a node, the code indicates whether a restart can
    /// help.
    WithCode(u8, Box<Self>),
    /// The reader of standard output closed the pipe.
    ClosedPipe,
}

impl Error {
    /// Exit code for a missing key, field, lease, index or quota.
    pub const NOT_FOUND: u8 = 3;

    /// Creates the error for a name that does not exist, with the exit code [`Self::NOT_FOUND`].
    pub fn not_found(message: String) -> Self {
        Self::Failed(message).with_code(Self::NOT_FOUND)
    }

    /// Replaces the exit code.
    pub fn with_code(self, code: u8) -> Self {
        Self::WithCode(code, Box::new(self))
    }

    /// Converts the server error that stopped a node into a command error with an exit code. If a
    /// component failed at run time, the reason has already been logged and is not printed again.
    pub fn of_node(error: server::Error) -> Self {
        let code = error.exit_code();
        let why =
            if let server::Error::Broken(_) = error { Self::AlreadyReported } else { error.into() };
        Self::WithCode(code, Box::new(why))
    }

    /// Creates the error for an invalid node configuration, which a restart cannot fix.
    pub fn of_settings(error: impl Into<Self>) -> Self {
        Self::WithCode(server::NO_RESTART_HELPS, Box::new(error.into()))
    }

    /// Returns a function that adds `what` failed to an I/O error.
    pub fn of_io(what: &str) -> impl FnOnce(std::io::Error) -> Self {
        move |error| Self::Failed(format!("{what}: {error}"))
    }

    /// Returns true if no message should be printed.
    pub fn is_quiet(&self) -> bool {
        match self {
            Self::WithCode(_, why) => why.is_quiet(),
            _ => matches!(self, Self::AlreadyReported | Self::ClosedPipe),
        }
    }

    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(match self {
            Self::ClosedPipe => 0,
            Self::Call(failure) if failure.reason.ends_with("_NOT_FOUND") => Self::NOT_FOUND,
            Self::Call(_) | Self::Config(_) | Self::Failed(_) | Self::AlreadyReported => 1,
            Self::Usage(_) => 2,
            Self::KeyNotFound(_) => Self::NOT_FOUND,
            Self::WithCode(code, _) => *code,
        })
    }
}

impl From<bench::Error> for Error {
    fn from(error: bench::Error) -> Self {
        if error.is_usage() {
            Self::Usage(error.to_string())
        } else {
            Self::Failed(error.to_string())
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Call(failure) if failure.is_plaintext_server() => write!(f, "{failure}"),
            Self::Call(failure) if failure.is_refused_tls() => {
                write!(
                    f,
                    "{failure}; set KVSTORE_SECURITY_DIR to a security directory for this cluster"
                )
            }
            Self::Call(failure) if failure.is_unconnected() => {
                write!(f, "{failure}; {}", Endpoint::NOBODY_THERE)
            }
            Self::Call(failure) => write_failure(f, failure),
            Self::KeyNotFound(key) => write!(f, "KEY_NOT_FOUND: there is no key {key:?}"),
            Self::Config(error) => {
                let lines: Vec<_> = error.problems.iter().map(ToString::to_string).collect();
                f.write_str(&lines.join("\n"))
            }
            Self::Failed(message) | Self::Usage(message) => f.write_str(message),
            Self::WithCode(_, why) => why.fmt(f),
            Self::AlreadyReported | Self::ClosedPipe => Ok(()),
        }
    }
}

/// Writes a failure whose message may end with a suggested command. The client has replaced the
/// message's control characters with spaces, which would change the command's meaning, so they are
/// taken from the metadata and written as `$'\x0a'`. They occur only inside single quotes.
fn write_failure(f: &mut fmt::Formatter<'_>, failure: &Failure) -> fmt::Result {
    let text = failure.to_string();
    let command = failure.metadata.get("command").map_or("", String::as_str);
    let Some(start) = text.strip_suffix(&command.replace(char::is_control, " ")) else {
        return f.write_str(&text);
    };

    f.write_str(start)?;
    write_command(f, command)
}

/// Writes a shell command, and escapes the control characters in its single-quoted arguments.
pub fn write_command(f: &mut fmt::Formatter<'_>, command: &str) -> fmt::Result {
    for character in command.chars() {
        if character.is_control() {
            f.write_str("'$'")?;
            character.to_string().bytes().try_for_each(|byte| write!(f, "\\x{byte:02x}"))?;
            f.write_str("''")?;
        } else {
            f.write_char(character)?;
        }
    }
    Ok(())
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        Self::Call(failure)
    }
}

impl From<backup::BackupError> for Error {
    fn from(trouble: backup::BackupError) -> Self {
        match trouble {
            backup::BackupError::Call(failure) => failure.into(),
            backup::BackupError::Here(error) => error.into(),
        }
    }
}

impl From<ConfigError> for Error {
    fn from(error: ConfigError) -> Self {
        Self::Config(error)
    }
}

impl From<server::Error> for Error {
    fn from(error: server::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<kvstore_storage::engine::Error> for Error {
    fn from(error: kvstore_storage::engine::Error) -> Self {
        use kvstore_storage::engine::Error as E;
        match error {
            // The operation is invalid for this directory, or another process has locked it.
            E::Invalid(_) | E::Locked { .. } => {
                Self::Failed(format!("FAILED_PRECONDITION: {error}"))
            }
            _ => kvstore_core::error::Error::from(error).into(),
        }
    }
}

impl From<kvstore_core::error::Error> for Error {
    fn from(error: kvstore_core::error::Error) -> Self {
        Self::Failed(error.to_string())
    }
}
