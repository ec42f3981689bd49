//! Records from which checkpoints an image descends, so that no node overwrites changes that its cluster
//! lacks. Clocks play no part.
//!
//! A cluster keeps the ancestry of the image that it started from in an attribute of its root directory. Each
//! checkpoint of `state=` adds its own place in that cluster's history.

use std::collections::BTreeMap;
use std::hash::Hasher;

use scios::cluster::{DataVersion, SavePoint, View};
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::format::Catalog;
use crate::namespace::{Attr, ExportedBody, ExportedInode};

/// The attribute of the root directory. It describes a cluster or an image, and so is not restored.
pub const XATTR_ANCESTRY: &[u8] = b"trusted.scifs.origin";

/// An image that missed more restarts than this counts as diverged.
const STEPS_MAX: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ancestry {
    /// Counts the steps, including those that were dropped.
    generation: u64,
    /// Oldest first.
    steps: Vec<Step>,
    /// The files from which the latest cluster started. Release 0.1 did not record them.
    baseline: Option<Baseline>,
}

/// Files that one or more consecutive clusters have started from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Baseline {
    /// The generation of the step at which they were first saved.
    generation: u64,
    /// See [`fingerprint`].
    fingerprint: u64,
}

/// A point in the history of one cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Step {
    cluster: u64,
    /// An index of the cluster's log.
    index: u64,
    /// The contents at that point, if the next cluster started from an image of them. The members write their
    /// final checkpoints one after the other, so these have different indexes but the same contents.
    digest: Option<u64>,
}

impl Ancestry {
    /// Decodes the attribute. An image that `scifs checkpoint` wrote may have none.
    pub fn decode(value: &[u8]) -> Self {
        serde_json::from_slice(value).unwrap_or_default()
    }

    pub fn encode(&self) -> Vec<u8> {
        serde_json::json!(self).to_string().into_bytes()
    }

    pub(super) fn of(root: &ExportedInode) -> Self {
        let attribute = root.xattrs.iter().find(|(name, _)| name == XATTR_ANCESTRY);
        attribute.map(|(_, value)| Self::decode(value)).unwrap_or_default()
    }

    /// Returns the ancestry of a cluster that starts from an image.
    pub fn inherited_from(image: &Catalog) -> Self {
        let mut ancestry = Self::of(&image.tree[0]);
        let fingerprint = fingerprint(image);
        if !ancestry.is_stamped() {
            ancestry.push(Step::default());
            ancestry.baseline = None;
        } else if ancestry.baseline.is_none_or(|baseline| baseline.fingerprint != fingerprint) {
            ancestry.baseline = Some(Baseline { generation: ancestry.generation, fingerprint });
        }
        if let Some(last) = ancestry.steps.last_mut() {
            last.digest = Some(digest(image));
        }
        ancestry
    }

    /// Extends a cluster's inherited ancestry up to one of its log indexes.
    pub fn up_to(mut self, view: &View, index: u64) -> Self {
        for old in &view.predecessors {
            self.push(Step { cluster: old.cluster, index: old.index, digest: None });
        }
        self.push(Step { cluster: view.cluster, index, digest: None });
        self
    }

    /// Records in the root directory of a cut that it was taken at `index`.
    pub fn stamp(root: &mut ExportedInode, view: &View, index: u64) {
        let ancestry = Self::of(root).up_to(view, index);
        root.xattrs.retain(|(name, _)| name != XATTR_ANCESTRY);
        root.xattrs.push((XATTR_ANCESTRY.into(), ancestry.encode()));
    }

    fn push(&mut self, step: Step) {
        if self.steps.len() >= STEPS_MAX {
            self.steps.remove(0);
        }
        self.steps.push(step);
        self.generation += 1;
    }

    /// Returns where the image with this ancestry was written, unless it has only what its cluster inherited.
    fn place(&self) -> Option<Step> {
        self.steps.last().copied().filter(|step| step.digest.is_none())
    }

    pub(super) fn is_stamped(&self) -> bool {
        self.place().is_some()
    }

    /// Returns whether this history has passed through the state that an image holds.
    pub fn includes(&self, image: &Catalog) -> bool {
        if let Some(place) = Self::of(&image.tree[0]).place()
            && self.steps.iter().any(|step| step.cluster == place.cluster && step.index >= place.index)
        {
            return true;
        }
        let digest = digest(image);
        self.steps.iter().any(|step| step.digest == Some(digest)) || self.includes_baseline_of(image)
    }

    /// Returns whether the image has branched off this history without a change to its files. That happens
    /// when a node that stopped before the others is started alone, and stopped again.
    fn includes_baseline_of(&self, image: &Catalog) -> bool {
        let other = Self::of(&image.tree[0]);
        let Some(baseline) = other.unchanged_baseline(image) else { return false };
        if self.baseline.is_some_and(|ours| ours.fingerprint == baseline.fingerprint) {
            return true;
        }
        let generations = baseline.generation..=other.generation;
        // The latest common cluster decides. If the image has seen more of it than this history has, it may
        // have undone a change that this history still contains.
        for (theirs, _) in other.steps.iter().rev().zip(generations) {
            if let Some(ours) = self.steps.iter().find(|step| step.cluster == theirs.cluster) {
                // Only a step from which a cluster has started is known to have had the baseline's files.
                return theirs.digest.is_some() && ours.index >= theirs.index;
            }
        }
        false
    }

    /// Returns the baseline if the image with this ancestry still has exactly those files.
    fn unchanged_baseline(&self, image: &Catalog) -> Option<Baseline> {
        self.baseline.filter(|baseline| self.is_stamped() && baseline.fingerprint == fingerprint(image))
    }

    /// Returns where a stamped image was written. `ended` is a cluster whose end this node has seen.
    pub(super) fn save_point(&self, ended: Option<u64>) -> Option<SavePoint> {
        let Step { cluster, index, .. } = self.place()?;
        Some(SavePoint { cluster, index, is_final: ended == Some(cluster) })
    }

    /// Ranks an image among those of other nodes. Unstamped ones come last, in the order of their `time`.
    pub(super) fn version(&self, image: &Catalog, time: u64) -> DataVersion {
        // Starting and stopping a node must not make its outdated files the newest.
        if let Some(Baseline { generation, .. }) = self.unchanged_baseline(image)
            && let Some(age) = self.generation.checked_sub(generation)
            && let Some(step) = self.steps.iter().nth_back(age as usize)
        {
            return DataVersion { generation, index: step.index };
        }
        match self.place() {
            Some(place) => DataVersion { generation: self.generation, index: place.index },
            None => DataVersion { generation: 0, index: time.max(1) },
        }
    }
}

/// Hashes the files of an image, without its ancestry and the places of their pages. Images store the result,
/// so every release must compute the same.
fn digest(catalog: &Catalog) -> u64 {
    let mut hasher = XxHash3_64::new();
    for (node, pages) in catalog.tree.iter().zip(&catalog.pages) {
        let mut node = node.clone();
        node.xattrs.retain(|(name, _)| name != XATTR_ANCESTRY);
        let pages: Vec<_> = pages.iter().map(|page| (page.index, page.checksum)).collect();
        hash(&mut hasher, &(node, pages));
    }
    hash(&mut hasher, &catalog.reserved);
    hasher.finish()
}

/// Hashes the files of an image so that a restore does not change the result. Unlike [`digest`], it omits
/// inode numbers, layouts, and the times that can change while a file's contents and name do not.
fn fingerprint(catalog: &Catalog) -> u64 {
    let mut hasher = XxHash3_64::new();
    // Numbering the inodes in the order of their first visit tells hard links from copies.
    let mut numbers = BTreeMap::new();
    let mut pending = vec![0];
    while let Some(position) = pending.pop() {
        let next_number = numbers.len();
        let number = *numbers.entry(position).or_insert(next_number);
        let entries: BTreeMap<_, _> = catalog.entries(position).collect();
        pending.extend(entries.values().copied());
        let names: Vec<_> = entries.into_keys().collect();
        hash(&mut hasher, &(number, names));
        if number == next_number {
            hash_inode(&mut hasher, catalog, position);
        }
    }
    hasher.finish()
}

fn hash_inode(hasher: &mut XxHash3_64, catalog: &Catalog, position: usize) {
    let node = &catalog.tree[position];
    let Attr { kind, mode, uid, gid, size, device, mtime, .. } = node.attr;
    let xattrs: Vec<_> = node.xattrs.iter().filter(|(name, _)| name != XATTR_ANCESTRY).collect();
    hash(hasher, &(kind, mode, uid, gid, device, mtime, xattrs));
    match &node.body {
        ExportedBody::File { address, .. } => {
            let pages: Vec<_> =
                catalog.pages[position].iter().map(|page| (page.index, page.checksum)).collect();
            hash(hasher, &(address, size, pages));
        }
        ExportedBody::SymLink(target) => hash(hasher, target),
        ExportedBody::Directory(_) | ExportedBody::Special => {}
    }
}

fn hash(hasher: &mut XxHash3_64, value: &impl Serialize) {
    hasher.write(&postcard::to_vec(value).expect("the catalog was decoded within the same limits"));
}
