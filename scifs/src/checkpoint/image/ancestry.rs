//! Records from which checkpoints an image descends, so that no node overwrites changes that its cluster
//! lacks. Clocks play no part.
//!
//! A cluster keeps the ancestry of the image that it started from in an attribute of its root directory. Each
//! checkpoint of `state=` adds its own place in that cluster's history.

use std::hash::Hasher;

use scios::cluster::{DataVersion, SavePoint, View};
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::format::Catalog;
use crate::namespace::ExportedInode;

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
        if ancestry.place().is_none() {
            ancestry.push(Step::default());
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
        self.steps.iter().any(|step| step.digest == Some(digest))
    }

    /// Returns where a stamped image was written. `ended` is a cluster whose end this node has seen.
    pub(super) fn save_point(&self, ended: Option<u64>) -> Option<SavePoint> {
        let Step { cluster, index, .. } = self.place()?;
        Some(SavePoint { cluster, index, is_final: ended == Some(cluster) })
    }

    /// Ranks an image among those of other nodes. Unstamped ones come last, in the order of their `time`.
    pub(super) fn version(&self, time: u64) -> DataVersion {
        match self.place() {
            Some(place) => DataVersion { generation: self.generation, index: place.index },
            None => DataVersion { generation: 0, index: time.max(1) },
        }
    }
}

/// Hashes the files of an image, without its ancestry and the places of their pages.
fn digest(catalog: &Catalog) -> u64 {
    let mut hasher = XxHash3_64::new();
    for (node, pages) in catalog.tree.iter().zip(&catalog.pages) {
        let mut node = node.clone();
        node.xattrs.retain(|(name, _)| name != XATTR_ANCESTRY);
        let pages: Vec<_> = pages.iter().map(|page| (page.index, page.checksum)).collect();
        let bytes =
            postcard::to_stdvec(&(node, pages)).expect("the catalog was decoded within the same limits");
        hasher.write(&bytes);
    }
    let reserved = postcard::to_stdvec(&catalog.reserved).expect("ranges have no limits");
    hasher.write(&reserved);
    hasher.finish()
}
