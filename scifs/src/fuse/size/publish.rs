//! Publishes locally buffered sizes and modification times to the namespace, and accepts and returns size
//! delegations.

use crate::fuse::state::{DelegationPause, MountState, Present};
use crate::namespace::limits::WROTE_MAX;
use crate::namespace::{Command, Found, Inode, Query, Wrote};
use crate::pager::File;

/// Returns whether the file has an unpublished size or modification time.
pub(crate) fn is_dirty(state: &MountState, inode: Inode) -> bool {
    state.mtimes.is_dirty(inode) || is_size_dirty(state, inode)
}

pub(crate) fn is_size_dirty(state: &MountState, inode: Inode) -> bool {
    state.files.get(inode).is_some_and(|file| file.untold_size().is_some())
}

/// Starts using a newly granted delegation, if any, or returns it if another node has the file open.
pub(super) fn accept_delegation(
    state: &MountState,
    backend: &Present,
    inode: Inode,
    is_open_elsewhere: bool,
) {
    if state.delegations.is_held(inode) || !backend.names.is_author(inode) {
        return;
    }
    if is_open_elsewhere {
        return_delegations(state, backend, &[inode]);
    } else {
        state.delegations.accept(inode, || backend.names.is_author(inode));
    }
}

/// Publishes the files' metadata and keeps their delegations.
pub(crate) fn flush(state: &MountState, backend: &Present, inodes: &[Inode]) {
    for inodes in inodes.chunks(WROTE_MAX) {
        commit(state, backend, inodes.iter().copied(), true);
    }
}

/// Waits for appends in progress, publishes the files' metadata and stops using their delegations, even if
/// publishing fails.
pub(crate) fn return_delegations(state: &MountState, backend: &Present, inodes: &[Inode]) {
    for inodes in inodes.chunks(WROTE_MAX) {
        let paused: Vec<_> = inodes.iter().filter_map(|inode| state.delegations.pause(*inode)).collect();
        commit(state, backend, paused.iter().map(DelegationPause::inode), false);
        paused.iter().for_each(DelegationPause::relinquish);
    }
}

/// Commits one batch. On failure the metadata stays dirty, so a later flush retries it.
fn commit(state: &MountState, backend: &Present, inodes: impl Iterator<Item = Inode>, keep_delegation: bool) {
    let update = |inode| {
        let unchanged = (backend.cluster.applied(), 0);
        let (index, size) = state.files.get(inode).and_then(|file| file.untold_size()).unwrap_or(unchanged);
        Wrote { inode, written: state.mtimes.get(inode), size, index, stays: keep_delegation }
    };
    let updates: Vec<_> = inodes.map(update).collect();
    let Some(member) = backend.names.member().filter(|_| !updates.is_empty()) else { return };
    if let Err(error) = backend.names.run(&Command::Wrote { member, files: updates.clone() }) {
        return tracing::debug!(%error, "failed to publish sizes and modification times");
    }
    for update in updates {
        if let Some(mtime) = update.written {
            state.mtimes.mark_published(update.inode, mtime);
        }
        if let Some(file) = state.files.get(update.inode).filter(|_| update.size > 0) {
            mark_size_published(backend, &file, update.size);
        }
    }
}

/// Marks `size` as clean. If a truncation made the namespace ignore the update, the size stays dirty, so that
/// appends after the truncation are published again.
fn mark_size_published(backend: &Present, file: &File, size: u64) {
    let inode = file.inode();
    if let Ok((index, Found::File(info))) = backend.names.local_at(&Query::File { inode })
        && (info.attr.size >= size || !backend.names.is_author(inode))
    {
        file.told_size(size, (index, info.attr.size));
    }
}
