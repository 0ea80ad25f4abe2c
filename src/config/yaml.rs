//! Parses YAML into a flat list of entries, each with a dotted path, the raw value and a line
//! number.
//!
//! This module consumes parser events instead of using serde, because a setting needs its line
//! number and its exact text (`00123`, `1.10` and `off` must not be converted). Dotted keys and
//! nesting can be mixed: `kvstore.node: { id: n1 }`. Anchors, aliases and merge keys work as in
//! YAML 1.1. Each document in a file yields its own list.
//!
//! Nesting depth, node count and alias expansion are limited, so parsing terminates on any
//! input.

use std::collections::HashMap;

use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

/// Maximum nesting depth, including through aliases. The configuration needs five levels.
const DEPTH_MAX: usize = 32;

/// Maximum number of nodes after alias expansion.
const NODES_MAX: usize = 20_000;

/// A value with the path to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    /// Keys joined by dots, as written.
    pub path: String,
    /// The 1-based line on which the value starts.
    pub line: u64,
    pub value: RawValue,
}

/// A value as written in the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RawValue {
    /// An empty value, `~`, `null` or `{}`.
    Nothing,
    Text(String),
    List(Vec<String>),
    /// A list that holds lists or mappings.
    Nested,
}

impl RawValue {
    /// Returns the value as one text, with commas between the items of a list. `None` for nested
    /// lists.
    pub(super) fn text(&self) -> Option<String> {
        match self {
            Self::Nothing => Some(String::new()),
            Self::Text(text) => Some(text.clone()),
            Self::List(items) => Some(items.join(",")),
            Self::Nested => None,
        }
    }
}

/// A parse error, with its 1-based line number and reason.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct YamlError {
    pub line: u64,
    pub why: String,
}

#[derive(Debug, Clone)]
struct YamlNode {
    line: u64,
    /// Number of nodes in this subtree, this one included.
    size: usize,
    /// Number of levels in this subtree, this one included.
    depth: usize,
    content: Content,
}

#[derive(Debug, Clone)]
enum Content {
    Null,
    Text(String),
    List(Vec<YamlNode>),
    Map(Vec<(YamlNode, YamlNode)>),
}

/// A list or mapping that is still being parsed. For a mapping, `items` alternates keys and values.
struct OpenCollection {
    line: u64,
    anchor: usize,
    is_map: bool,
    items: Vec<YamlNode>,
}

/// Reads all documents of a file.
pub(super) fn parse(text: &str) -> Result<Vec<Vec<Entry>>, YamlError> {
    let document = |root: YamlNode| {
        let mut entries = Vec::new();
        match root.content {
            Content::Null => {}
            Content::Map(_) => flatten(&root, "", &mut entries)?,
            _ => {
                return unreadable(root.line, "the document is not a mapping of keys to values");
            }
        }
        Ok(entries)
    };
    trees(text)?.into_iter().map(document).collect()
}

fn unreadable<T>(line: u64, why: impl Into<String>) -> Result<T, YamlError> {
    Err(YamlError { line, why: why.into() })
}

/// Returns the documents as trees.
fn trees(text: &str) -> Result<Vec<YamlNode>, YamlError> {
    let mut builder = Builder::default();
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| YamlError {
            line: u64::try_from(error.marker().line()).unwrap_or(0),
            why: format!("not YAML: {}", error.info()),
        })?;
        builder.event(event, u64::try_from(span.start.line()).unwrap_or(0))?;
    }
    Ok(builder.documents)
}

#[derive(Default)]
struct Builder {
    open: Vec<OpenCollection>,
    anchors: HashMap<usize, YamlNode>,
    nodes: usize,
    documents: Vec<YamlNode>,
}

impl Builder {
    fn event(&mut self, event: Event<'_>, line: u64) -> Result<(), YamlError> {
        match event {
            Event::Scalar { value: text, style, anchor_id, .. } => {
                let null = matches!(style, ScalarStyle::Plain { .. })
                    && matches!(&*text, "" | "~" | "null" | "Null" | "NULL");
                let content = if null { Content::Null } else { Content::Text(text.into_owned()) };
                self.node(YamlNode { line, size: 1, depth: 1, content }, anchor_id)
            }
            Event::SequenceStart { anchor_id, .. } => self.begin(line, anchor_id, false),
            Event::MappingStart { anchor_id, .. } => self.begin(line, anchor_id, true),
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                let Some(open) = self.open.pop() else { return Ok(()) };
                let anchor = open.anchor;
                self.node(closed(open)?, anchor)
            }
            Event::Alias { anchor_id, .. } => match self.anchors.get(&anchor_id) {
                Some(node) => {
                    let node = node.clone();
                    self.node(node, 0)
                }
                None => unreadable(line, "an alias refers to a node that contains it"),
            },
            _ => Ok(()),
        }
    }

    fn begin(&mut self, line: u64, anchor: usize, is_map: bool) -> Result<(), YamlError> {
        if self.open.len() >= DEPTH_MAX {
            return unreadable(line, format!("nested deeper than {DEPTH_MAX} levels"));
        }
        self.open.push(OpenCollection { line, anchor, is_map, items: Vec::new() });
        Ok(())
    }

    /// Adds a complete node to the enclosing list or mapping.
    fn node(&mut self, node: YamlNode, anchor: usize) -> Result<(), YamlError> {
        // `self.nodes` sums the sizes of all subtrees, so it counts a YAML node up to `DEPTH_MAX`
        // times: once for itself and once per ancestor. Its limit is scaled accordingly.
        self.nodes = self.nodes.saturating_add(node.size);
        if self.nodes > NODES_MAX * DEPTH_MAX || node.size > NODES_MAX {
            return unreadable(node.line, format!("more than {NODES_MAX} values"));
        }
        if node.depth + self.open.len() > DEPTH_MAX {
            return unreadable(node.line, format!("nested deeper than {DEPTH_MAX} levels"));
        }
        if anchor != 0 {
            self.anchors.insert(anchor, node.clone());
        }
        match self.open.last_mut() {
            Some(open) => open.items.push(node),
            None => self.documents.push(node),
        }
        Ok(())
    }
}

/// Builds the node of a list or mapping that has ended.
fn closed(open: OpenCollection) -> Result<YamlNode, YamlError> {
    let size = 1 + open.items.iter().map(|item| item.size).sum::<usize>();
    let depth = 1 + open.items.iter().map(|item| item.depth).max().unwrap_or(0);
    let content = if open.is_map { mapping(open.items)? } else { Content::List(open.items) };
    Ok(YamlNode { line: open.line, size, depth, content })
}

/// Pairs keys with values, and adds the pairs of merge keys (`<<: *base`).
fn mapping(items: Vec<YamlNode>) -> Result<Content, YamlError> {
    let mut pairs = Vec::with_capacity(items.len() / 2);
    let mut merged = Vec::new();
    let mut items = items.into_iter();
    while let (Some(key), Some(value)) = (items.next(), items.next()) {
        match &key.content {
            Content::Text(text) if text == "<<" => merged.push(value),
            _ => pairs.push((key, value)),
        }
    }
    for node in merged {
        let line = node.line;
        let bases = if let Content::List(bases) = node.content { bases } else { vec![node] };
        for base in bases {
            let Content::Map(inherited) = base.content else {
                return unreadable(line, "a merge key takes a mapping or a list of mappings");
            };
            for (key, value) in inherited {
                let known = |pair: &(YamlNode, YamlNode)| key_text(&pair.0) == key_text(&key);
                if !pairs.iter().any(known) {
                    pairs.push((key, value));
                }
            }
        }
    }
    Ok(Content::Map(pairs))
}

/// Returns the text of a key, without Spring's brackets around keys with special characters.
fn key_text(node: &YamlNode) -> Option<&str> {
    let Content::Text(text) = &node.content else { return None };
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    Some(bare.trim())
}

/// Appends the values under `node`. The recursion depth is limited by [`DEPTH_MAX`].
fn flatten(node: &YamlNode, prefix: &str, entries: &mut Vec<Entry>) -> Result<(), YamlError> {
    let value = match &node.content {
        Content::Map(pairs) if !pairs.is_empty() => {
            for (key, value) in pairs {
                // YAML reads such a line as a top-level key, which would be ignored as unknown.
                if matches!(&key.content, Content::Text(text) if text.starts_with(is_unicode_space))
                {
                    let why = "the line is indented with a no-break space or another Unicode space; use plain spaces";
                    return unreadable(key.line, why);
                }
                let Some(text) = key_text(key).filter(|text| !text.is_empty()) else {
                    return unreadable(key.line, "a key must be a non-empty string");
                };
                let path =
                    if prefix.is_empty() { text.to_owned() } else { format!("{prefix}.{text}") };
                flatten(value, &path, entries)?;
            }
            return Ok(());
        }
        Content::Null | Content::Map(_) => RawValue::Nothing,
        Content::Text(text) => RawValue::Text(text.clone()),
        Content::List(items) => list(items),
    };
    entries.push(Entry { path: prefix.to_owned(), line: node.line, value });
    Ok(())
}

/// True for the spaces that text copied from a web page may have, and that YAML treats as letters.
fn is_unicode_space(c: char) -> bool {
    !c.is_ascii() && (c.is_whitespace() || matches!(c, '\u{200b}' | '\u{feff}'))
}

/// Returns a list of plain values, or [`RawValue::Nested`].
fn list(items: &[YamlNode]) -> RawValue {
    let texts = items.iter().map(|item| match &item.content {
        Content::Text(text) => Some(text.clone()),
        Content::Null => Some(String::new()),
        _ => None,
    });
    texts.collect::<Option<Vec<_>>>().map_or(RawValue::Nested, RawValue::List)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn lines(text: &str) -> Vec<(String, u64, String)> {
        let entries = parse(text).expect("the text is YAML").into_iter().flatten();
        let show = |value| match value {
            RawValue::Nothing => "-".to_owned(),
            RawValue::Text(text) => text,
            RawValue::List(items) => items.join("|"),
            RawValue::Nested => "nested".to_owned(),
        };
        entries.map(|entry| (entry.path, entry.line, show(entry.value))).collect()
    }

    fn entry(path: &str, line: u64, value: &str) -> (String, u64, String) {
        (path.to_owned(), line, value.to_owned())
    }

    #[test]
    fn nested_and_dotted_keys_give_the_same_paths() {
        let text = "a:\n  b.c: 1\n  d: { e: 2 }\nf.g: 3\n";
        assert_eq!(
            lines(text),
            [entry("a.b.c", 2, "1"), entry("a.d.e", 3, "2"), entry("f.g", 4, "3")]
        );
    }

    #[test]
    fn values_stay_as_they_are_written() {
        let text =
            "a: 00123\nb: 1.10 # note\nc: off\nd: \"x\\ty\"\ne: 'null'\nf:\ng: ~\nh: 1_000\n";
        let values: Vec<_> = lines(text).into_iter().map(|(_, _, value)| value).collect();
        assert_eq!(values, ["00123", "1.10", "off", "x\ty", "null", "-", "-", "1_000"]);
    }

    #[test]
    fn lists_of_values_are_lists_and_others_are_nested() {
        let text = "a: [x, 'y']\nb:\n  - p\n  - q\nc: []\nd: [{ e: 1 }]\n";
        assert_eq!(
            lines(text),
            [
                entry("a", 1, "x|y"),
                entry("b", 3, "p|q"),
                entry("c", 5, ""),
                entry("d", 6, "nested")
            ]
        );
    }

    #[test]
    fn merge_keys_do_not_override_explicit_keys() {
        let text = "base: &b { x: 1, y: 2 }\nuse:\n  <<: *b\n  y: 3\n";
        let found = lines(text);
        assert!(found.contains(&entry("use.y", 4, "3")), "{found:?}");
        assert!(found.contains(&entry("use.x", 1, "1")), "{found:?}");
        assert_eq!(found.len(), 4);
    }

    #[test]
    fn each_document_has_its_own_entries() {
        let documents = parse("a: 1\n---\n# nothing\n---\na: 2\n").expect("three documents");
        let lines: Vec<Vec<u64>> = documents
            .iter()
            .map(|entries| entries.iter().map(|entry| entry.line).collect())
            .collect();
        assert_eq!(lines, [vec![1], vec![], vec![5]]);
    }

    #[test]
    fn syntax_errors_report_their_line() {
        for (text, line) in [("a: 1\nb: [1, 2\n", 2), ("a: 1\n\tb: 2\n", 1), ("a: b: c\n", 1)] {
            assert_eq!(parse(text).expect_err(text).line, line, "{text:?}");
        }
        assert!(parse("- a\n- b\n").is_err());
        assert!(parse("? [a]\n: b\n").is_err());
    }

    #[test]
    fn alias_expansion_is_bounded() {
        let mut text = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
        for level in 1..12 {
            let items = vec![format!("*a{}", level - 1); 10].join(", ");
            text = format!("{text}a{level}: &a{level} [{items}]\n");
        }
        assert!(parse(&text).is_err());
        let mut chain = "a0: &a0 [x]\n".to_owned();
        for level in 1..200 {
            chain = format!("{chain}a{level}: &a{level} [*a{}]\n", level - 1);
        }
        assert!(parse(&chain).is_err());
        assert!(parse(&"[".repeat(100_000)).is_err());
        assert!(parse(&format!("a: {}", "{a: ".repeat(10_000))).is_err());
    }

    proptest! {
        #[test]
        fn parsing_arbitrary_text_never_panics(text in "\\PC*") {
            let _ = parse(&text);
        }

        #[test]
        fn parsing_yaml_like_text_never_panics(
            text in "([a-c<&*!?|>~%#'\"\\[\\]{},:.\\- \n\t0-9]|: |- |<<: |\\*a|&a |---\n|\n  ){0,60}"
        ) {
            let _ = parse(&text);
        }
    }
}
