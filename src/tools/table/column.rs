//! The names in the header row.

/// The content of a column.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Column {
    Key,
    /// A raw value that is text.
    RawText,
    /// Any other raw value, in base64.
    Raw,
    Ttl,
    Lease,
    /// The part of the document at this path of member names. An empty path is the whole document.
    Field(Vec<String>),
}

const RESERVED: [(&str, Column); 6] = [
    ("key", Column::Key),
    ("value", Column::Field(Vec::new())),
    ("rawText", Column::RawText),
    ("raw", Column::Raw),
    ("ttl", Column::Ttl),
    ("lease", Column::Lease),
];

impl Column {
    /// Returns the column of a JSON Pointer.
    pub(crate) fn at(pointer: &str) -> Self {
        let names = pointer.split('/').skip(1);
        Self::Field(names.map(|name| name.replace("~1", "/").replace("~0", "~")).collect())
    }

    /// Parses a reserved name, a JSON Pointer, or member names that are separated by dots.
    pub(crate) fn parse(name: &str) -> Self {
        match RESERVED.into_iter().find(|(reserved, _)| *reserved == name) {
            Some((_, column)) => column,
            None if name.starts_with('/') => Self::at(name),
            None => Self::Field(name.split('.').map(str::to_owned).collect()),
        }
    }

    /// Returns the dotted name of a field if that is unambiguous, and otherwise its JSON Pointer.
    pub(crate) fn name(&self) -> String {
        if let Some((name, _)) = RESERVED.iter().find(|(_, column)| column == self) {
            return (*name).to_owned();
        }
        let Self::Field(path) = self else { unreachable!("all other columns are reserved") };

        let dotted = path.join(".");
        if !dotted.is_empty() && Self::parse(&dotted) == *self {
            return dotted;
        }
        path.iter()
            .flat_map(|name| ["/".to_owned(), name.replace('~', "~0").replace('/', "~1")])
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_names_are_pointers() {
        for (pointer, name) in [
            ("/address/city", "address.city"),
            ("", "value"),
            ("/value", "/value"),
            ("/key", "/key"),
            ("/a.b", "/a.b"),
            ("/~1a~0", "/~1a~0"),
            ("/", "/"),
        ] {
            assert_eq!(Column::at(pointer).name(), name);
            assert_eq!(Column::parse(name), Column::at(pointer));
        }
    }
}
