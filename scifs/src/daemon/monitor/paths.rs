//! Finds the paths of inodes in the local replica of the namespace, and hides what a user may not read.
//!
//! Going through the mount instead would block whenever the leader does not answer. A file has no pointer to
//! its directory, so finding its path takes a walk of the tree. Paths are therefore cached, and checked
//! before each use.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::limits::{CACHED_PATHS_MAX, PATH_BYTES_MAX, PATH_DEPTH_MAX};
use super::throttle::Throttle;
use crate::checkpoint::cut::Credentials;
use crate::namespace::{Attr, Entry, Inode, Kind, NamespaceClient, Query, QueryResult, ROOT};

/// The names from the root down to an inode.
type Names = Vec<Vec<u8>>;

/// The local replica as one user may see it.
pub(super) struct Viewer<'a> {
    pub(super) namespace: &'a NamespaceClient,
    /// `None` for a user who may read everything.
    pub(super) user: Option<Credentials>,
}

impl Viewer<'_> {
    /// Returns the attributes of an inode if its own permissions let the user read it.
    pub(super) fn readable(&self, inode: Inode) -> Option<Attr> {
        self.attr(&Query::GetAttr { inode })
    }

    fn attr(&self, query: &Query) -> Option<Attr> {
        let Ok(QueryResult::Attr(attr)) = self.namespace.query_local(query) else { return None };
        self.user.as_ref().is_none_or(|user| user.may_read(&attr)).then_some(attr)
    }

    /// Lists up to `max` entries of a directory after a cookie, including "." and "..".
    pub(super) fn entries(&self, inode: Inode, after: u64, max: u32) -> Vec<Entry> {
        match self.namespace.query_local(&Query::ReadDir { inode, after, max }) {
            Ok(QueryResult::Entries(entries)) => entries,
            _ => Vec::new(),
        }
    }

    /// Returns the inode at a path, if the user may read it and list all directories above it.
    fn resolve(&self, names: &Names) -> Option<Inode> {
        let step = |parent: Attr, name: &Vec<u8>| {
            self.attr(&Query::Lookup { parent: parent.inode, name: name.clone() })
        };
        Some(names.iter().try_fold(self.readable(ROOT)?, step)?.inode)
    }

    /// Searches the directories that the user may list. The namespace is unlocked between batches of entries.
    fn search(&self, mut missing: BTreeSet<Inode>) -> BTreeMap<Inode, Names> {
        let mut found = BTreeMap::new();
        let mut names = Names::new();
        let mut pending = vec![(0, Vec::new(), ROOT)];
        while let Some((depth, name, directory)) = pending.pop() {
            names.truncate(depth);
            names.push(name);
            let mut cookie = self.readable(directory).map(|_| 0);
            while !missing.is_empty()
                && let Some(after) = cookie
            {
                let entries = self.entries(directory, after, u32::MAX);
                cookie = entries.last().map(|entry| entry.cookie);
                for Entry { inode, kind, name, .. } in entries.into_iter().filter(is_child) {
                    if missing.remove(&inode) {
                        found.insert(inode, names[1..].iter().chain([&name]).cloned().collect());
                    }
                    let descends = kind == Kind::Directory && depth + 1 < PATH_DEPTH_MAX;
                    pending.extend(descends.then_some((depth + 1, name, inode)));
                }
            }
        }
        found
    }
}

pub(super) fn is_child(entry: &Entry) -> bool {
    !matches!(&entry.name[..], b"." | b"..")
}

#[derive(Debug, Default)]
pub(super) struct Paths {
    cache: BTreeMap<Inode, Names>,
    searches: Throttle,
}

impl Paths {
    /// Returns the paths, relative to the root, of the inodes that a user may read. In a large tree, that of
    /// a new inode may be missing for some seconds.
    pub(super) fn find(
        &mut self,
        viewer: &Viewer<'_>,
        mut inodes: BTreeSet<Inode>,
    ) -> BTreeMap<Inode, String> {
        if self.cache.len() > CACHED_PATHS_MAX {
            self.cache.retain(|inode, _| inodes.contains(inode));
        }
        self.cache.insert(ROOT, Names::new());
        inodes.retain(|inode| viewer.readable(*inode).is_some_and(|attr| attr.links > 0));
        let mut paths = self.cached(viewer, &inodes);
        inodes.retain(|inode| !paths.contains_key(inode));
        if !inodes.is_empty() {
            self.searches.run(|| self.cache.extend(viewer.search(inodes.clone())));
            paths.extend(self.cached(viewer, &inodes));
        }
        paths
    }

    /// Returns the time until [`Self::find`] searches for new inodes again.
    pub(super) fn pause_left(&self) -> Duration {
        self.searches.pause_left()
    }

    /// Caches the path of an entry of a known directory, which saves a search if it is selected.
    pub(super) fn insert(&mut self, directory: Inode, entry: &Entry) {
        if let Some(names) = self.cache.get(&directory).filter(|names| names.len() < PATH_DEPTH_MAX) {
            self.cache.insert(entry.inode, names.iter().chain([&entry.name]).cloned().collect());
        }
    }

    fn cached(&self, viewer: &Viewer<'_>, inodes: &BTreeSet<Inode>) -> BTreeMap<Inode, String> {
        let path = |inode: &Inode| {
            let path =
                self.cache.get(inode).filter(|names| viewer.resolve(names) == Some(*inode))?.join(&b'/');
            let (omitted, tail) = path.split_at(path.len().saturating_sub(PATH_BYTES_MAX));
            let ellipsis = if omitted.is_empty() { "" } else { "…" };
            Some((*inode, format!("{ellipsis}{}", String::from_utf8_lossy(tail))))
        };
        inodes.iter().filter_map(path).collect()
    }
}
