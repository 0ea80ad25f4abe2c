//! Applies JSON Patch operations to a tree, and meters their work.
//!
//! A short patch can copy, move or test a large value a thousand times, which would stall the
//! replicas. A timeout would differ between replicas, so work is counted instead. One unit is about
//! the cost of scanning one byte.

use std::cell::Cell;

use crate::operation::{Action, Operation};
use crate::pointer::Token;
use crate::scan::Item;
use crate::string::{label, unquote};
use crate::tree::{Container, Entry, Guide, Node, RUN_BYTES_MAX};
use crate::{Cause, Collation, DEPTH_MAX, Pointer, equality};

/// The work of cloning one entry.
const CLONE_WORK: usize = 16;

/// The work, for each byte, of comparing values whose text differs.
const COMPARE_WORK: usize = 8;

pub(crate) struct Editor<'p> {
    /// The distinct tokens of all pointers, sorted. A name's id is its position.
    names: Vec<&'p [u8]>,
    work: Cell<u64>,
    work_max: u64,
}

impl<'p> Editor<'p> {
    /// Creates an editor for operations that use only `pointers`.
    pub(crate) fn new(pointers: impl IntoIterator<Item = &'p Pointer>, work_max: u64) -> Self {
        let tokens = pointers.into_iter().flat_map(Pointer::tokens);
        let mut names: Vec<_> = tokens.map(|token| token.name.as_bytes()).collect();
        names.sort_unstable();
        names.dedup();
        Self { names, work: Cell::new(0), work_max }
    }

    pub(crate) fn work(&self) -> u64 {
        self.work.get()
    }

    /// Applies one operation of `patch`. After an error, the tree must be discarded.
    pub(crate) fn apply<'a>(
        &self,
        root: &mut Node<'a>,
        operation: &Operation,
        patch: &'a [u8],
    ) -> Result<(), Cause> {
        let path = operation.path.tokens();
        let of_source =
            |cause| if cause == Cause::PathNotFound { Cause::FromNotFound } else { cause };
        // A value can exceed the depth limit only if it ends up deeper than it was.
        let check_depth = |value: Node<'a>| {
            if path.len() > operation.source().map_or(0, |from| from.tokens().len()) {
                self.charge(value.len())?;
                if path.len() + value.depth() > DEPTH_MAX {
                    return Err(Cause::TooDeep);
                }
            }
            Ok(value)
        };
        match &operation.action {
            Action::Add(span) => {
                self.add(root, path, check_depth(Node::Text(&patch[span.clone()]))?)
            }
            Action::Remove => self.remove(root, path).map(drop),
            Action::Replace(span) => self.with_value(root, path, |value| {
                *value = check_depth(Node::Text(&patch[span.clone()]))?;
                Ok(())
            }),
            Action::Move(from) if *from == operation.path => {
                self.with_value(root, path, |_| Ok(())).map_err(of_source)
            }
            Action::Move(from) => {
                let value = self.remove(root, from.tokens()).map_err(of_source)?;
                self.add(root, path, check_depth(value)?)
            }
            Action::Copy(from) => {
                let copy = self.with_value(root, from.tokens(), |value| {
                    self.charge(value.len() + value.descendants().saturating_mul(CLONE_WORK))?;
                    Ok(value.clone())
                });
                self.add(root, path, check_depth(copy.map_err(of_source)?)?)
            }
            Action::Test(span) => {
                self.with_value(root, path, |value| self.test(value, &patch[span.clone()]))
            }
        }
    }

    fn add<'a>(&self, root: &mut Node<'a>, path: &[Token], value: Node<'a>) -> Result<(), Cause> {
        if path.is_empty() {
            *root = value;
            return Ok(());
        }
        self.with_parent(root, path, |parent, token| {
            if parent.is_object {
                return self.set(parent, token, value);
            }
            let position = match &*token.name {
                "-" => Some(parent.entries().len()),
                _ => token.index.and_then(|index| parent.isolate(index)),
            };
            parent.insert(position.ok_or(Cause::PathNotFound)?, Entry::element(value));
            Ok(())
        })
    }

    /// Replaces an item, or appends a missing member.
    pub(crate) fn set<'a>(
        &self,
        parent: &mut Container<'a>,
        token: &Token,
        value: Node<'a>,
    ) -> Result<(), Cause> {
        match (self.find(parent, token), self.name_id(token.name.as_bytes())) {
            (Some(position), _) => parent.update(position, |old| *old = value),
            (None, Some(name)) if parent.is_object => {
                parent.push(Entry::member(name, label(&token.name), value));
            }
            (None, _) => return Err(Cause::PathNotFound),
        }
        Ok(())
    }

    fn remove<'a>(&self, root: &mut Node<'a>, path: &[Token]) -> Result<Node<'a>, Cause> {
        self.with_parent(root, path, |parent, token| {
            let position = self.find(parent, token).ok_or(Cause::PathNotFound)?;
            let entry = parent.remove(position);
            if let Some(removed) = entry.name {
                parent.remove_members(|name| name == removed);
            }
            Ok(entry.value)
        })
    }

    fn test(&self, value: &Node<'_>, expected: &[u8]) -> Result<(), Cause> {
        self.charge(value.len())?;
        let mut actual = Vec::with_capacity(value.len());
        value.write(&mut actual);
        if actual != expected {
            self.charge((actual.len() + expected.len()).saturating_mul(COMPARE_WORK))?;
            if !equality::equal(&actual, expected, Collation::Sensitive) {
                return Err(Cause::TestFailed);
            }
        }
        Ok(())
    }

    /// Calls `visit` with the existing value at `path`.
    pub(crate) fn with_value<'a, T>(
        &self,
        root: &mut Node<'a>,
        path: &[Token],
        visit: impl FnOnce(&mut Node<'a>) -> Result<T, Cause>,
    ) -> Result<T, Cause> {
        if path.is_empty() {
            return visit(root);
        }
        self.with_parent(root, path, |parent, token| {
            let position = self.find(parent, token).ok_or(Cause::PathNotFound)?;
            parent.update(position, visit)
        })
    }

    /// Calls `visit` with the last token of `path` and the container to which that token applies.
    pub(crate) fn with_parent<'a, T>(
        &self,
        node: &mut Node<'a>,
        path: &[Token],
        visit: impl FnOnce(&mut Container<'a>, &Token) -> Result<T, Cause>,
    ) -> Result<T, Cause> {
        let (token, rest) = path.split_first().ok_or(Cause::PathNotFound)?;
        let bytes = node.len();
        if matches!(node, Node::Text(_)) {
            self.charge(bytes)?;
        }
        let container =
            node.expand(&PathGuide { editor: self, path }).ok_or(Cause::PathNotFound)?;
        // This pays for searching and shifting the entries, and for splitting a run.
        let run = if container.is_object { 0 } else { bytes.min(RUN_BYTES_MAX) };
        self.charge(container.entries().len() + run)?;
        if rest.is_empty() {
            return visit(container, token);
        }
        let position = self.find(container, token).ok_or(Cause::PathNotFound)?;
        container.update(position, |child| self.with_parent(child, rest, visit))
    }

    /// Returns the position of the entry that holds only the item at `token`.
    fn find(&self, container: &mut Container<'_>, token: &Token) -> Option<usize> {
        if container.is_object {
            let name = self.name_id(token.name.as_bytes())?;
            container.entries().iter().rposition(|entry| entry.name == Some(name))
        } else {
            container.isolate(token.index?).filter(|&position| position < container.entries().len())
        }
    }

    fn name_id(&self, name: &[u8]) -> Option<usize> {
        self.names.binary_search(&name).ok()
    }

    fn charge(&self, work: usize) -> Result<(), Cause> {
        self.work.set(self.work().saturating_add(work as u64));
        if self.work() > self.work_max { Err(Cause::TooMuchWork) } else { Ok(()) }
    }
}

/// Expands the containers along one path, and separates the members that any operation names.
struct PathGuide<'e> {
    editor: &'e Editor<'e>,
    path: &'e [Token],
}

impl Guide for PathGuide<'_> {
    fn visit(&self, item: &Item<'_>) -> (Option<usize>, Option<Self>) {
        let editor = self.editor;
        let name = if item.name.is_empty() { None } else { editor.name_id(&unquote(item.name)) };
        let step =
            self.path.split_first().filter(|(token, rest)| !rest.is_empty() && token.matches(item));
        (name, step.map(|(_, path)| Self { editor, path }))
    }
}
