//! Problems reported by `doctor`, `top` and `status`, and their formatting.

use kvstore_net::proto::admin::Alarm;
use serde_json::{Value, json};

/// Maximum number of nodes listed by name. The rest are shown as a count.
const NODES_SHOWN: usize = 5;

/// A problem and its remedy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Finding {
    /// A machine-readable identifier.
    pub(super) name: String,
    /// The severity: `page` (urgent) or `warn`.
    pub(super) severity: String,
    /// The affected nodes. Empty if the finding is about this machine.
    pub(super) nodes: Vec<String>,
    pub(super) text: String,
    pub(super) remedy: String,
}

impl From<Alarm> for Finding {
    fn from(alarm: Alarm) -> Self {
        let Alarm { name, severity, text, remedy, nodes } = alarm;
        Self { name, severity, nodes, text, remedy }
    }
}

impl Finding {
    /// Creates a warning: a problem that needs attention within days.
    pub(super) fn warn(name: &str, nodes: &[&str], text: String, remedy: &str) -> Self {
        Self {
            name: name.to_owned(),
            severity: "warn".to_owned(),
            nodes: nodes.iter().map(|node| (*node).to_owned()).collect(),
            text,
            remedy: remedy.to_owned(),
        }
    }

    /// Returns two lines: the problem and the remedy.
    pub(super) fn lines(&self) -> [String; 2] {
        let nodes = if self.nodes.is_empty() { "here".to_owned() } else { list_nodes(&self.nodes) };
        [
            format!("{}  {nodes}: {}", self.severity, self.text),
            format!("{:width$}  {}", "", self.remedy, width = self.severity.len()),
        ]
    }

    pub(super) fn to_json(&self) -> Value {
        json!({
            "name": self.name,
            "severity": self.severity,
            "nodes": self.nodes,
            "text": self.text,
            "remedy": self.remedy,
        })
    }
}

/// Names the first nodes, and counts the rest.
pub(super) fn list_nodes(nodes: &[String]) -> String {
    match nodes.len() {
        0..=NODES_SHOWN => nodes.join(", "),
        all => format!("{} and {} more", nodes[..NODES_SHOWN].join(", "), all - NODES_SHOWN),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finding_names_some_nodes_and_what_to_do() {
        let lines_for = |nodes: &[&str]| {
            Finding::warn("x", nodes, "it is slow".to_owned(), "look at it").lines()
        };
        assert_eq!(lines_for(&["n1", "n2"]), ["warn  n1, n2: it is slow", "      look at it"]);
        assert_eq!(lines_for(&[])[0], "warn  here: it is slow");
        let many = lines_for(&["n1", "n2", "n3", "n4", "n5", "n6", "n7"]);
        assert_eq!(many[0], "warn  n1, n2, n3, n4, n5 and 2 more: it is slow");
    }
}
