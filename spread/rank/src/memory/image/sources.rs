//! Names for pages that several workers of a rank may have in common.
//!
//! A name is only a hint where to look. Whether a page in the rank's store is the right one is decided by its
//! digest, so no change to a file or to a parent's memory can give a worker wrong bytes.

use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher, RandomState};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use scifs_spread_abi::PAGE_BYTES;

use crate::link::Key;
use crate::memory::{Footprint, paging};
use crate::wire::{Digest, SourceId};

/// A file, and where a mapping has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileSource {
    pub(super) id: SourceId,
    /// The offset in the file minus the address.
    distance: usize,
}

impl FileSource {
    /// `fallback` names the file if the path does not lead to it any more.
    pub(crate) fn new(path: &Path, fallback: impl Hash, address: usize, offset: usize) -> Self {
        let mut hasher = DefaultHasher::new();
        match path.metadata() {
            Ok(file) => {
                (file.dev(), file.ino(), file.size(), file.mtime(), file.mtime_nsec()).hash(&mut hasher)
            }
            Err(_) => fallback.hash(&mut hasher),
        }
        Self { id: hasher.finish(), distance: offset.wrapping_sub(address) }
    }

    pub(super) fn offset_of(self, address: usize) -> usize {
        address.wrapping_add(self.distance)
    }

    pub(super) fn moved(self, from: usize, to: usize) -> Self {
        Self { distance: self.offset_of(from).wrapping_sub(to), ..self }
    }
}

/// Names the anonymous memory that a parent and its children have in common.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lineage {
    pub(super) id: SourceId,
    /// The page faults of this process up to its last fork.
    faults: usize,
}

impl Lineage {
    pub(crate) fn new() -> Self {
        Self { id: RandomState::new().hash_one(std::process::id()), faults: 0 }
    }

    /// Returns the lineage of a child. The parent begins a new one if it has changed much of its memory since
    /// its last fork, which it can do only through page faults.
    pub(crate) fn bequeath(&mut self) -> Self {
        let Footprint { faults, peak_pages, .. } = Footprint::of_this_process();
        if faults.saturating_sub(self.faults) > peak_pages / 4 {
            self.id = RandomState::new().hash_one((std::process::id(), faults));
        }
        self.faults = faults;
        Self { id: self.id, faults: 0 }
    }

    /// Estimates the memory that this process has not inherited.
    pub(crate) fn own_bytes() -> usize {
        paging::own_bytes().unwrap_or_else(|| {
            let Footprint { faults, peak_pages, .. } = Footprint::of_this_process();
            faults.min(peak_pages) * PAGE_BYTES
        })
    }
}

/// Computes the digests of pages with GMAC, which is several times as fast as SHA-256.
///
/// With a fixed nonce it is a universal hash: two pages collide with a probability below 2^-119 unless their
/// author knows the key. Digests never leave the job's processes, which have the key anyway.
pub(super) struct Digester(LessSafeKey);

impl Digester {
    pub(super) fn new(job_key: &Key) -> Self {
        let key = UnboundKey::new(&AES_256_GCM, &job_key.derive("digests of pages"));
        Self(LessSafeKey::new(key.expect("the key has the right length")))
    }

    pub(super) fn digest(&self, page: &[u8]) -> Digest {
        let nonce = Nonce::assume_unique_for_key([0; _]);
        let tag =
            self.0.seal_in_place_separate_tag(nonce, Aad::from(page), &mut []).expect("a page is short");
        tag.as_ref().try_into().expect("a tag has the length of a digest")
    }
}
