//! The interface between the cluster, which takes a consistent cut, and the writer of an image.
//!
//! A daemon gets its [`Source`] from `Donor::cut_source`. Another process uses
//! `daemon::control::RemoteSource`, which streams the cut over a node's control socket.

use scifs_control::reports::checkpoint::{CutError, CutId};
use serde::{Deserialize, Serialize};

pub use crate::namespace::{ExportedBody, ExportedInode, Inode};

/// The file system at one instant, without its pages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    pub id: CutId,
    /// If set, a page that is not streamed is the same as in the base, provided that the base has the inode,
    /// and that the page lies within its size and has the same generation in both layouts. Every other page
    /// that is not streamed is zeros.
    pub is_incremental: bool,
    /// All linked inodes in ascending order, starting with the root. Inode numbers are never reused, but can
    /// be compared with those of the base only if the cut is incremental.
    pub tree: Vec<ExportedInode>,
    /// All pages that have memory of their own, even in an incremental cut or past EOF, in ascending order.
    pub allocated: Vec<PageRange>,
    /// About how many pages will be streamed.
    pub estimated_pages: u64,
}

/// A non-empty range of the pages of a regular file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageRange {
    pub inode: Inode,
    pub first: u32,
    pub last: u32,
}

impl PageRange {
    pub fn pages(&self) -> u64 {
        u64::from(self.last - self.first) + 1
    }
}

/// Consecutive whole pages of a regular file. Ignore the bytes past EOF in a file's last page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batch<'a> {
    pub inode: Inode,
    pub first_page: u32,
    pub data: &'a [u8],
}

/// The pages of a cut. Dropping the stream ends the cut, as does not reading it for a minute.
pub trait PageStream: Send {
    /// Returns the next pages, or `None` if the cut is complete. Pages come in any order, each at most once,
    /// and lie within the size of a file of the tree. They may be zeros or the same as in the base.
    fn next(&mut self) -> Result<Option<Batch<'_>>, CutError>;
}

/// Takes cuts of a cluster.
pub trait Source: Send + Sync {
    /// Takes a cut. It is incremental if the cluster still knows what has changed since `base`.
    fn open(&self, base: Option<CutId>) -> Result<(Cut, Box<dyn PageStream>), CutError>;
}
