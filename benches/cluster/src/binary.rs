//! The kvstore binaries that a run compares.

use std::path::{Path, PathBuf};

use crate::Outcome;

/// One entry of `kvstore=LIST`.
#[derive(Debug, Clone)]
pub struct Binary {
    pub path: PathBuf,
    /// The file name, with the position in the list if the name is ambiguous.
    pub label: String,
}

impl Binary {
    /// Labels the binaries at `paths`.
    pub fn list(paths: &[&Path]) -> Outcome<Vec<Self>> {
        let binary = |(index, path): (usize, &&Path)| {
            let name = path.file_name().ok_or("every entry must name a file")?;
            let label = match paths.iter().filter(|other| other.file_name() == Some(name)).count() {
                1 => name.display().to_string(),
                _ => format!("{}-{}", name.display(), index + 1),
            };
            Ok(Self { path: resolve(path)?, label })
        };
        paths.iter().enumerate().map(binary).collect()
    }
}

/// Makes a program's path absolute, because each server runs in its own working directory. A bare
/// name is left for the search in `PATH`.
pub fn resolve(program: &Path) -> Outcome<PathBuf> {
    match program.components().count() {
        0 | 1 => Ok(program.to_owned()),
        _ => Ok(std::path::absolute(program)?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_labels_get_their_position() {
        let binaries = Binary::list(&["a/k", "old", "b/k"].map(Path::new)).expect("valid");
        let labels: Vec<_> = binaries.iter().map(|binary| &binary.label).collect();
        assert_eq!(labels, ["k-1", "old", "k-3"]);
        assert!(binaries[0].path.is_absolute());
        assert!(Binary::list(&[Path::new("")]).is_err());
    }
}
