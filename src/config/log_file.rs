//! Chooses the log file from `logging.file.name` and `logging.file.path`.

use std::path::Path;

use super::Config;

/// The name of the log file in the `logging.file.path` directory.
const FILE_NAME: &str = "kvstore.log";

/// Sets `config.logging.file`. `is_set` is true for the keys that the user has given.
pub(super) fn resolve(config: &mut Config, working_dir: &Path, is_set: impl Fn(&str) -> bool) {
    let (has_name, has_path) = (is_set("logging.file.name"), is_set("logging.file.path"));
    let logging = &mut config.logging;
    logging.is_default_file = !has_name && !has_path;

    // A node rejects a new data directory that has other files, so it must not create `logs` there.
    let data_dir = working_dir.join(&config.storage.data_dir).canonicalize();
    let is_in_data_dir = data_dir.is_ok_and(|it| working_dir.canonicalize().ok() == Some(it));

    let uses_directory = has_path || (logging.is_default_file && !is_in_data_dir);
    if logging.file.is_none() && uses_directory {
        logging.file = logging.directory.as_ref().map(|path| path.join(FILE_NAME));
    }
}
