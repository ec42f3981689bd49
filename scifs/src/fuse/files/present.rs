//! What the node is made of while one membership lasts.

use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rustix::io::Errno;
use scios::memory::Memory;
use scios::node::AnyCluster;

use super::answer::{errno, mismatch};
use crate::namespace::{FileInfo, Found, Inode, NameError, NamesClient, Query};
use crate::pager::{self, Begun, File, PageFault, Pages};
use crate::sync::futex::Waits;
use crate::sync::locks::Locks;

/// One membership's parts. Requests hold on to those that they began with, and end with an error when these end.
#[derive(Debug)]
pub struct Present {
    pub names: Arc<NamesClient>,
    pub pages: Arc<Pages>,
    /// There from the first view on.
    pub locks: OnceLock<Arc<Locks>>,
    pub waits: OnceLock<Arc<Waits>>,
    pub cluster: Arc<AnyCluster>,
    pub memory: Arc<Memory>,
}

impl Present {
    pub(super) fn locks(&self) -> Result<&Arc<Locks>, Errno> {
        self.locks.get().ok_or(Errno::IO)
    }

    pub(super) fn waits(&self) -> Result<&Arc<Waits>, Errno> {
        self.waits.get().ok_or(Errno::IO)
    }

    /// Lets pages know how much memory the others have, so that new ones get their home where there is room.
    pub(super) fn tell_free_memory(&self) {
        let status = self.cluster.status();
        for said in &status.announcements {
            if let Some(member) = status.view.member(said.member) {
                self.pages.free_memory().set(member.number, said.free);
            }
        }
        if let Some(own) = status.view.member(status.id) {
            self.pages.free_memory().set(own.number, self.memory.status().free_bytes);
        }
    }

    /// Everything about a regular file, from the leader.
    pub(super) fn info(&self, inode: Inode) -> Result<FileInfo, Errno> {
        match self.names.ask(&Query::File { inode }).map_err(errno)? {
            Found::File(info) => Ok(info),
            _ => Err(mismatch("file")),
        }
    }

    /// Takes over what a command of this node has just made of a file. The event does the same, a little later.
    pub(super) fn relay(&self, inode: Inode) -> Result<(), Errno> {
        self.look_here(inode).map(drop)
    }

    /// The file as this node has come to know it.
    pub(super) fn look_here(&self, inode: Inode) -> Result<(Arc<File>, FileInfo), Errno> {
        // First the file: from then on this node hears what becomes of it.
        let file = self.pages.file(inode).map_err(fault)?;
        let (index, Found::File(info)) = self.names.local_at(&Query::File { inode }).map_err(errno)? else {
            return Err(mismatch("file"));
        };
        self.take_over(&file, index, &info);
        Ok((file, info))
    }

    /// The cluster was told how long this node has made the file. If it was cut since, that counted no more, and what has been written after
    /// that is told again.
    pub(super) fn told_size(&self, file: &File, told: u64) {
        let inode = file.inode();
        if let Ok((index, Found::File(info))) = self.names.local_at(&Query::File { inode })
            && (info.attr.size >= told || !self.names.is_author(inode))
        {
            file.told_size(told, (index, info.attr.size));
        }
    }

    /// Takes note of what has become of a file, or that it is gone. For a node whose mount has ended, which hears of nothing any more.
    pub fn catch_up(&self, inode: Inode) {
        match (self.names.local_at(&Query::File { inode }), self.pages.files().get(inode)) {
            (Ok((index, Found::File(info))), Some(file)) => self.take_over(&file, index, &info),
            (Err(NameError::Refused(_)), _) => self.pages.forget(inode),
            _ => {}
        }
    }

    /// The file as this node serves it, brought up to what the leader says.
    pub(super) fn look(&self, inode: Inode) -> Result<(Arc<File>, FileInfo), Errno> {
        let (index, Found::File(info)) = self.names.ask_at(&Query::File { inode }).map_err(errno)? else {
            return Err(mismatch("file"));
        };
        let file = self.pages.file(inode).map_err(fault)?;
        // What became of it since was not for this node until it had the file: only the replica knows.
        match self.names.local_at(&Query::File { inode }) {
            Ok((newer, Found::File(info))) if newer > index => self.take_over(&file, newer, &info),
            _ => self.take_over(&file, index, &info),
        }
        Ok((file, info))
    }

    fn take_over(&self, file: &Arc<File>, index: u64, info: &FileInfo) {
        self.pages.relayout(file, &layout(&info.layout), (index, info.attr.size));
    }
}

pub(super) fn layout(from: &crate::namespace::Layout) -> pager::Layout {
    let piece = |piece: &crate::namespace::Piece| pager::Piece {
        first_page: piece.first_page,
        generation: piece.generation,
    };
    pager::Layout::new(from.pieces.iter().map(piece).collect())
}

/// What a program gets for a page that can't be had.
pub(super) fn fault(fault: PageFault) -> Errno {
    tracing::debug!(%fault, "a request for pages failed");
    match fault {
        PageFault::Full => Errno::NOSPC,
        PageFault::Gone => Errno::STALE,
        PageFault::Range => Errno::FBIG,
        PageFault::Busy => Errno::AGAIN,
        PageFault::Memory => Errno::NFILE,
        PageFault::Lost | PageFault::Ended => Errno::IO,
    }
}

/// Longer than all that pages wait for.
pub(super) const PAGES_MAX: Duration = Duration::from_secs(60);

/// Begins something and waits for its end. Only on lanes.
pub(super) fn wait<T: Send + 'static>(
    begin: impl FnOnce(Box<dyn FnOnce(Result<T, PageFault>) + Send>),
) -> Result<T, Errno> {
    told(begin).recv_timeout(PAGES_MAX).map_err(|_| Errno::IO)?.map_err(fault)
}

/// Begins something and tells of its end.
pub(super) fn told<T: Send + 'static, R>(
    begin: impl FnOnce(Box<dyn FnOnce(Result<T, PageFault>) + Send>) -> R,
) -> Receiver<Result<T, PageFault>> {
    let (tell, told) = sync_channel(1);
    begin(Box::new(move |result| {
        // Whoever has waited too long is gone.
        let _ = tell.send(result);
    }));
    told
}

/// As `wait`, for a write that is given up when it takes longer: then nothing is written any more, and there is no result.
pub(super) fn wait_or_give_up(
    patience: Duration,
    begin: impl FnOnce(Box<dyn FnOnce(Result<(), PageFault>) + Send>) -> Option<Begun>,
) -> Option<Result<(), PageFault>> {
    let mut begun = None;
    let told = told(|done| begun = begin(done));
    told.recv_timeout(patience).ok().or_else(|| {
        begun?.give_up();
        None
    })
}
