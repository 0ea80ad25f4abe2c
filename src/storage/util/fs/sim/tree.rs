//! The simulated namespace. Directories and files are numbered nodes, like inodes, and each
//! directory tracks both its live and its durable entries.
//!
//! A namespace change is an atomic list of entry updates; for example, a rename updates two
//! entries. Changes stay in one ordered list until a `sync_dir` makes them durable. A power loss
//! keeps a random part of that list: either a prefix, like a journaling file system such as ext4,
//! or an arbitrary subset, as POSIX allows.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Component, Path};

use super::Random;
use super::image::FileImage;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NodeId(u64);

const ROOT: NodeId = NodeId(0);

type Entries = BTreeMap<String, NodeId>;

#[derive(Debug, Clone)]
enum Node {
    File { image: FileImage, handles: u64 },
    Dir { live: Entries, durable: Entries },
}

/// Points `dir/name` at `target`, or removes the entry if `target` is `None`.
#[derive(Debug, Clone)]
struct EntryUpdate {
    dir: NodeId,
    name: String,
    target: Option<NodeId>,
}

/// The changes that one call made in directories.
#[derive(Debug, Clone)]
struct Change {
    updates: Vec<EntryUpdate>,
    /// True if a sync of this change failed, so that no later sync makes it durable.
    sync_failed: bool,
}

/// The location of a directory entry: the parent directory and the final path component.
#[derive(Debug, Clone)]
pub(super) struct Place {
    dir: NodeId,
    name: String,
}

#[derive(Debug, Clone)]
pub(super) struct Tree {
    nodes: BTreeMap<NodeId, Node>,
    next: u64,
    unsynced: Vec<Change>,
}

impl Tree {
    pub(super) fn new() -> Self {
        let root = Node::Dir { live: Entries::new(), durable: Entries::new() };
        Self { nodes: BTreeMap::from([(ROOT, root)]), next: 1, unsynced: Vec::new() }
    }

    /// Resolves a path to the id of its file or directory.
    pub(super) fn find(&self, path: &Path) -> io::Result<NodeId> {
        let mut node = ROOT;
        for name in components(path)? {
            node = *self.entries(node)?.get(&name).ok_or(io::ErrorKind::NotFound)?;
        }
        Ok(node)
    }

    /// Resolves a path to its entry location. The entry itself need not exist.
    pub(super) fn place(&self, path: &Path) -> io::Result<Place> {
        let name = components(path)?.pop().ok_or(io::ErrorKind::InvalidInput)?;
        let dir = self.find(path.parent().unwrap_or(Path::new("")))?;
        self.entries(dir)?;
        Ok(Place { dir, name })
    }

    pub(super) fn get(&self, place: &Place) -> Option<NodeId> {
        self.entries(place.dir).ok()?.get(&place.name).copied()
    }

    pub(super) fn names(&self, dir: NodeId) -> io::Result<Vec<String>> {
        Ok(self.entries(dir)?.keys().cloned().collect())
    }

    pub(super) fn is_dir(&self, node: NodeId) -> bool {
        matches!(self.nodes.get(&node), Some(Node::Dir { .. }))
    }

    pub(super) fn file(&self, node: NodeId) -> io::Result<&FileImage> {
        match self.nodes.get(&node) {
            Some(Node::File { image, .. }) => Ok(image),
            _ => Err(io::ErrorKind::IsADirectory.into()),
        }
    }

    pub(super) fn file_mut(&mut self, node: NodeId) -> io::Result<&mut FileImage> {
        match self.nodes.get_mut(&node) {
            Some(Node::File { image, .. }) => Ok(image),
            _ => Err(io::ErrorKind::IsADirectory.into()),
        }
    }

    pub(super) fn create_file(&mut self, place: Place) -> NodeId {
        self.add(place, Node::File { image: FileImage::default(), handles: 0 })
    }

    pub(super) fn create_dir(&mut self, place: Place) -> NodeId {
        self.add(place, Node::Dir { live: Entries::new(), durable: Entries::new() })
    }

    pub(super) fn link(&mut self, node: NodeId, to: Place) {
        self.change(vec![EntryUpdate { dir: to.dir, name: to.name, target: Some(node) }]);
    }

    pub(super) fn unlink(&mut self, place: Place) {
        self.change(vec![EntryUpdate { dir: place.dir, name: place.name, target: None }]);
    }

    pub(super) fn rename(&mut self, from: Place, to: Place) {
        let target = self.get(&from);
        self.change(vec![
            EntryUpdate { dir: from.dir, name: from.name, target: None },
            EntryUpdate { dir: to.dir, name: to.name, target },
        ]);
    }

    /// Increments the file's count of open handles if `opened` is true, and decrements it
    /// otherwise.
    pub(super) fn handle(&mut self, node: NodeId, opened: bool) {
        if let Some(Node::File { handles, .. }) = self.nodes.get_mut(&node) {
            *handles = if opened { *handles + 1 } else { handles.saturating_sub(1) };
        }
    }

    /// Makes the entries of `dir` durable. A change that spans two directories also makes the
    /// earlier changes in the other directory durable, so that the durable namespace is always a
    /// state that once existed.
    pub(super) fn sync_dir(&mut self, dir: NodeId) -> io::Result<()> {
        self.entries(dir)?;
        for change in self.take_changes(dir) {
            self.apply(&change, |node| match node {
                Node::Dir { durable, .. } => Some(durable),
                Node::File { .. } => None,
            });
        }
        self.collect();
        Ok(())
    }

    /// Records a failed sync of `dir`. The changes that it should have made durable may or may not
    /// survive a power loss.
    pub(super) fn fail_sync_dir(&mut self, dir: NodeId) {
        for change in &mut self.unsynced {
            if change.updates.iter().any(|update| update.dir == dir) {
                change.sync_failed = true;
            }
        }
    }

    /// Returns the number of sectors used by files that still have a directory entry or an open
    /// handle.
    pub(super) fn sectors_used(&self) -> u64 {
        let mut named: BTreeSet<NodeId> = BTreeSet::new();
        for node in self.nodes.values() {
            if let Node::Dir { live, .. } = node {
                named.extend(live.values());
            }
        }
        let used = |(id, node): (&NodeId, &Node)| match node {
            Node::File { image, handles } if *handles > 0 || named.contains(id) => {
                image.sectors_used()
            }
            _ => 0,
        };
        self.nodes.iter().map(used).sum()
    }

    /// Returns the tree that a power loss leaves.
    pub(super) fn after_power_loss(&self, random: &mut Random) -> Self {
        let mut tree = self.clone();
        let prefix_only = random.below(2) == 0;
        let prefix = random.below(tree.unsynced.len() as u64 + 1);
        for (index, change) in (0u64..).zip(std::mem::take(&mut tree.unsynced)) {
            if if prefix_only { index < prefix } else { random.below(2) == 0 } {
                tree.apply(&change, |node| match node {
                    Node::Dir { durable, .. } => Some(durable),
                    Node::File { .. } => None,
                });
            }
        }
        for node in tree.nodes.values_mut() {
            match node {
                Node::Dir { live, durable } => live.clone_from(durable),
                Node::File { image, handles } => {
                    *image = image.after_power_loss(random);
                    *handles = 0;
                }
            }
        }
        tree.collect();
        tree
    }

    /// Returns the tree after a process kill, which only closes the open handles.
    pub(super) fn after_kill(&self) -> Self {
        let mut tree = self.clone();
        for node in tree.nodes.values_mut() {
            if let Node::File { handles, .. } = node {
                *handles = 0;
            }
        }
        tree
    }

    fn entries(&self, node: NodeId) -> io::Result<&Entries> {
        match self.nodes.get(&node) {
            Some(Node::Dir { live, .. }) => Ok(live),
            Some(Node::File { .. }) => Err(io::ErrorKind::NotADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn add(&mut self, place: Place, node: Node) -> NodeId {
        let id = NodeId(self.next);
        self.next += 1;
        self.nodes.insert(id, node);
        self.link(id, place);
        id
    }

    fn change(&mut self, updates: Vec<EntryUpdate>) {
        let change = Change { updates, sync_failed: false };
        self.apply(&change, |node| match node {
            Node::Dir { live, .. } => Some(live),
            Node::File { .. } => None,
        });
        self.unsynced.push(change);
    }

    fn apply(&mut self, change: &Change, names: fn(&mut Node) -> Option<&mut Entries>) {
        for EntryUpdate { dir, name, target } in &change.updates {
            let Some(entries) = self.nodes.get_mut(dir).and_then(names) else { continue };
            match target {
                Some(node) => entries.insert(name.clone(), *node),
                None => entries.remove(name),
            };
        }
    }

    /// Finds the pending directory changes that a sync of `dir` makes durable. Removes them from
    /// the pending list, and returns them in order.
    fn take_changes(&mut self, dir: NodeId) -> Vec<Change> {
        let mut dirs = BTreeSet::from([dir]);
        let mut taken = Vec::new();
        for index in (0..self.unsynced.len()).rev() {
            let change = &self.unsynced[index];
            let touches = change.updates.iter().any(|update| dirs.contains(&update.dir));
            if touches && !change.sync_failed {
                dirs.extend(change.updates.iter().map(|update| update.dir));
                taken.push(self.unsynced.remove(index));
            }
        }
        taken.reverse();
        taken
    }

    /// Garbage-collects unreachable nodes.
    fn collect(&mut self) {
        let mut reachable = BTreeSet::from([ROOT]);
        for change in &self.unsynced {
            reachable.extend(change.updates.iter().filter_map(|update| update.target));
        }
        let mut queue: Vec<NodeId> = reachable.iter().copied().collect();
        while let Some(id) = queue.pop() {
            if let Some(Node::Dir { live, durable }) = self.nodes.get(&id) {
                let children = live.values().chain(durable.values());
                queue.extend(children.copied().filter(|&child| reachable.insert(child)));
            }
        }
        let open = |node: &Node| matches!(node, Node::File { handles, .. } if *handles > 0);
        self.nodes.retain(|id, node| reachable.contains(id) || open(node));
    }
}

/// Splits a path into its components. A relative path is resolved from the root.
fn components(path: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => names.push(name.to_string_lossy().into_owned()),
            Component::ParentDir => return Err(io::ErrorKind::InvalidInput.into()),
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    Ok(names)
}
