//! The command-line interface.

pub use kvstore_internal_cli::cli::run;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub use kvstore_internal_cli::cli::{fuzz_field_syntax, fuzz_import};
