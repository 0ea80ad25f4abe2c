//! The progress bar of backups, restores and migrations.

use std::sync::Arc;

use indicatif::{ProgressBar, ProgressStyle};
use kvstore_backup as backup;

use crate::output::print_message;

/// A progress bar on standard error, shown only on a terminal.
pub struct Bar(pub ProgressBar);

impl Bar {
    pub fn of_bytes() -> Arc<Self> {
        Self::new("{msg} {bar:32} {bytes}/{total_bytes} {bytes_per_sec} {eta} left")
    }

    pub fn of_keys() -> Arc<Self> {
        Self::new("{msg} {bar:32} {human_pos}/{human_len} keys {per_sec} {eta} left")
    }

    fn new(form: &str) -> Arc<Self> {
        let form = ProgressStyle::with_template(form).expect("the templates above are well formed");
        Arc::new(Self(ProgressBar::new(0).with_style(form)))
    }
}

impl backup::Progress for Bar {
    fn begin(&self, total: u64) {
        self.0.reset();
        self.0.set_length(total);
    }

    fn advance(&self, done: u64) {
        self.0.inc(done);
    }

    fn warn(&self, message: &str) {
        self.0.suspend(|| print_message(message));
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
