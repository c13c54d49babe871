//! Simulated directory tree with visible, durable and pending state.
//!
//! Fault model: a change is durable once every directory that it touches has been synced. A power cut keeps a prefix of
//! each directory's other changes. Renames across directories are atomic. Old changes eventually become durable without
//! a sync, as with a file system's periodic journal commit.

use std::collections::btree_map::Range;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use super::random::Random;

/// Maximum number of changes that are not durable.
const PENDING_MAX: usize = 512;

/// The target of a directory entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Node {
    Dir,
    /// Holds the inode number.
    File(usize),
}

/// Entries by full path. The root is the empty path and is implicit.
pub(super) type Names = BTreeMap<Arc<str>, Node>;

#[derive(Clone, Debug)]
enum Change {
    Create(Arc<str>, Node),
    Remove(Arc<str>),
    Rename(Arc<str>, Arc<str>),
}

#[derive(Clone, Debug)]
struct Pending {
    time: u64,
    change: Change,
    /// The directories that were not synced since.
    unsynced: Vec<String>,
}

/// A copy-on-write directory tree.
#[derive(Clone, Debug, Default)]
pub(super) struct Namespace {
    pub(super) visible: Arc<Names>,
    persisted: Arc<Names>,
    pending: Vec<Pending>,
}

/// Returns the parent directory of `path`.
pub(super) fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

/// Returns the number of the log directory that has `path`.
pub(super) fn log_dir_of(path: &str) -> u8 {
    path.strip_prefix("log-dir-").and_then(|rest| rest.split('/').next()?.parse().ok()).unwrap_or(0)
}

impl Namespace {
    /// Creates a tree in which all `names` are durable.
    pub(super) fn synced(names: Names) -> Self {
        let names = Arc::new(names);
        Self { visible: Arc::clone(&names), persisted: names, pending: Vec::new() }
    }

    /// Returns the direct children of `dir`.
    pub(super) fn children<'a>(&'a self, dir: &'a str) -> impl Iterator<Item = (&'a str, Node)> {
        let below = if dir.is_empty() { self.visible.range::<str, _>(..) } else { below(&self.visible, dir) };
        let prefix = if dir.is_empty() { 0 } else { dir.len() + 1 };
        below.filter(move |(path, _)| !path.as_bytes()[prefix..].contains(&b'/')).map(|(path, node)| (&**path, *node))
    }

    /// Returns the inodes that are linked now or could be after a power cut, with duplicates.
    pub(super) fn files(&self) -> impl Iterator<Item = usize> {
        let created = self.pending.iter().filter_map(|pending| match &pending.change {
            Change::Create(_, node) => Some(node),
            Change::Remove(_) | Change::Rename(..) => None,
        });
        let nodes = self.visible.values().chain(self.persisted.values()).chain(created);
        nodes.filter_map(|node| match node {
            Node::File(inode) => Some(*inode),
            Node::Dir => None,
        })
    }

    pub(super) fn create(&mut self, now: u64, path: &str, node: Node) {
        self.change(now, Change::Create(path.into(), node), vec![parent(path).to_owned()]);
    }

    pub(super) fn remove(&mut self, now: u64, path: &str) {
        self.change(now, Change::Remove(path.into()), vec![parent(path).to_owned()]);
    }

    pub(super) fn rename(&mut self, now: u64, from: &str, to: &str) {
        let mut touched = vec![parent(from).to_owned(), parent(to).to_owned()];
        touched.dedup();
        self.change(now, Change::Rename(from.into(), to.into()), touched);
        for dir in self.pending.iter_mut().flat_map(|pending| &mut pending.unsynced) {
            if let Some(rest) = within(dir, from) {
                *dir = format!("{to}{rest}");
            }
        }
    }

    fn change(&mut self, time: u64, change: Change, unsynced: Vec<String>) {
        apply(Arc::make_mut(&mut self.visible), &change);
        self.pending.push(Pending { time, change, unsynced });
        if self.pending.len() > PENDING_MAX {
            for pending in self.pending.drain(..PENDING_MAX / 2) {
                apply(Arc::make_mut(&mut self.persisted), &pending.change);
            }
        }
    }

    /// Applies a sync of `dir` that started at `began`.
    pub(super) fn sync(&mut self, began: u64, dir: &str) {
        self.apply_sync(began, |touched| touched == dir);
    }

    /// Applies a `syncfs` that started at `began`.
    pub(super) fn sync_all(&mut self, began: u64, log_dir: u8) {
        self.apply_sync(began, |touched| log_dir_of(touched) == log_dir);
    }

    /// Returns the inodes that are linked in other log directories.
    pub(super) fn files_outside(&self, log_dir: u8) -> BTreeSet<usize> {
        let others = self.visible.iter().filter(|(path, _)| log_dir_of(path) != log_dir);
        others.filter_map(|(_, node)| if let Node::File(inode) = node { Some(*inode) } else { None }).collect()
    }

    fn apply_sync(&mut self, began: u64, is_synced: impl Fn(&str) -> bool) {
        for pending in self.pending.iter_mut().filter(|pending| pending.time <= began) {
            pending.unsynced.retain(|touched| !is_synced(touched));
        }
        let synced = self.pending.iter().take_while(|pending| pending.unsynced.is_empty()).count();
        for pending in self.pending.drain(..synced) {
            apply(Arc::make_mut(&mut self.persisted), &pending.change);
        }
    }

    /// Discards a random part of the unsynced changes and returns how many were lost.
    pub(super) fn power_cut(&mut self, random: &mut Random) -> u64 {
        let mut lost = 0;
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for dir in self.pending.iter().flat_map(|pending| &pending.unsynced) {
            *counts.entry(dir.clone()).or_default() += 1;
        }
        let mut survive: BTreeMap<String, usize> =
            counts.into_iter().map(|(dir, count)| (dir, random.below(count + 1))).collect();
        for pending in std::mem::take(&mut self.pending) {
            let mut persists = true;
            for dir in &pending.unsynced {
                let left = survive.get_mut(dir).expect("every directory was counted");
                persists &= *left > 0;
                *left = left.saturating_sub(1);
            }
            if persists {
                apply(Arc::make_mut(&mut self.persisted), &pending.change);
            } else {
                lost += 1;
            }
        }
        self.visible = Arc::clone(&self.persisted);
        lost
    }
}

/// Everything below a directory, at any depth.
fn below<'a>(names: &'a Names, dir: &str) -> Range<'a, Arc<str>, Node> {
    // '0' follows '/' in ASCII, so this range holds exactly the paths with the prefix.
    let first = format!("{dir}/");
    let end = format!("{dir}0");
    names.range::<str, _>((Bound::Included(&*first), Bound::Excluded(&*end)))
}

/// Strips `dir` from a path that is equal to or below it.
fn within<'a>(path: &'a str, dir: &str) -> Option<&'a str> {
    path.strip_prefix(dir).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn apply(names: &mut Names, change: &Change) {
    let has_parent = |names: &Names, path: &str| parent(path).is_empty() || names.contains_key(parent(path));
    match change {
        Change::Create(path, node) => {
            if has_parent(names, path) {
                names.insert(path.clone(), *node);
            }
        }
        Change::Remove(path) => drop(take(names, path)),
        Change::Rename(from, to) => {
            if !names.contains_key(from) || !has_parent(names, to) {
                return;
            }
            names.remove(to);
            for (name, node) in take(names, from) {
                let rest = within(&name, from).expect("path is below the source");
                names.insert(format!("{to}{rest}").into(), node);
            }
        }
    }
}

/// Removes and returns a subtree.
fn take(names: &mut Names, path: &str) -> Vec<(Arc<str>, Node)> {
    let Some((name, node)) = names.remove_entry(path) else { return Vec::new() };
    let mut taken = vec![(name, node)];
    if node == Node::Dir {
        taken.extend(below(names, path).map(|(name, node)| (name.clone(), *node)));
        for (name, _) in &taken[1..] {
            names.remove(name);
        }
    }
    taken
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_cut(names: &Namespace, seed: u64) -> Vec<String> {
        let mut names = names.clone();
        names.power_cut(&mut Random::new(seed));
        names.visible.keys().map(ToString::to_string).collect()
    }

    #[test]
    fn names_are_volatile_until_their_directory_is_synced() {
        let mut names = Namespace::default();
        names.create(1, "d", Node::Dir);
        names.create(2, "d/f", Node::File(0));
        names.sync(2, "d");
        let cuts: Vec<_> = (0..50).map(|seed| after_cut(&names, seed)).collect();
        assert!(cuts.contains(&vec![]) && cuts.contains(&vec!["d".to_owned(), "d/f".to_owned()]));
        names.sync(2, "");
        assert!((0..50).all(|seed| after_cut(&names, seed) == ["d", "d/f"]));
    }

    #[test]
    fn changes_of_one_directory_survive_in_order() {
        let mut names = Namespace::default();
        names.create(1, "a", Node::File(0));
        names.rename(2, "a", "b");
        names.remove(3, "b");
        let cuts: Vec<_> = (0..100).map(|seed| after_cut(&names, seed)).collect();
        assert!(cuts.iter().all(|left| left.len() <= 1));
        assert!(cuts.contains(&vec!["a".to_owned()]) && cuts.contains(&vec!["b".to_owned()]));
    }

    #[test]
    fn cross_directory_rename_is_atomic() {
        let mut names = Namespace::default();
        for dir in ["x", "y"] {
            names.create(1, dir, Node::Dir);
        }
        names.create(2, "x/f", Node::File(0));
        names.sync(2, "");
        names.sync(2, "x");
        names.rename(3, "x/f", "y/f");
        names.sync(3, "x");
        let cuts: Vec<_> = (0..50).map(|seed| after_cut(&names, seed)).collect();
        assert!(cuts.iter().all(|left| left.contains(&"x/f".to_owned()) != left.contains(&"y/f".to_owned())));
        names.sync(3, "y");
        assert!((0..50).all(|seed| after_cut(&names, seed).contains(&"y/f".to_owned())));
    }
}
