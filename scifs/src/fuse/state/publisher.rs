//! Publishes locally buffered sizes and modification times to the namespace, and accepts and returns size
//! delegations.

use rustix::io::Errno;

use crate::fuse::state::{DelegationPause, MountState};
use crate::namespace::limits::WRITE_REPORTS_MAX;
use crate::namespace::{Command, Inode, Query, QueryResult, WriteReport};
use crate::pager::File;
use crate::replication::ReplicationError;
use crate::services::Services;
use crate::services::errno::namespace_errno;

/// Returns whether the file has an unpublished size or modification time.
pub(crate) fn is_dirty(state: &MountState, inode: Inode) -> bool {
    state.mtimes.is_dirty(inode) || is_size_dirty(state, inode)
}

pub(crate) fn is_size_dirty(state: &MountState, inode: Inode) -> bool {
    state.files.get(inode).is_some_and(|file| file.uncommitted_size().is_some())
}

/// Logs a failure to replicate a file, and returns the error for the caller.
pub(crate) fn replication_errno(inode: Inode, error: ReplicationError) -> Errno {
    tracing::warn!(inode, "failed to sync a replicated file: {error}");
    if error == ReplicationError::Full { Errno::NOSPC } else { Errno::IO }
}

/// Blocks until the size of a replicated file is committed and its data is on all replicas.
pub(crate) fn sync_replicas(state: &MountState, services: &Services, inode: Inode) -> Result<(), Errno> {
    // The data comes first, so that a crash in between does not leave zeros at the end of the file.
    services.replicator.sync(inode).map_err(|error| replication_errno(inode, error))?;
    if is_dirty(state, inode) {
        flush(state, services, &[inode]);
    }
    if is_size_dirty(state, inode) {
        return Err(Errno::IO);
    }
    // A commit is only on a majority of the voters, which may be fewer nodes than the file wants.
    let (index, wanted) =
        services.namespace.read(|namespace| (namespace.applied(), namespace.wanted_replicas(inode)));
    if usize::from(wanted) > services.cluster.status().voters.len() / 2 + 1 {
        services.namespace.barrier(index).map_err(namespace_errno)?;
    }
    Ok(())
}

/// Starts using a newly granted delegation, if any, or returns it if another node has the file open.
pub(super) fn accept_delegation(
    state: &MountState,
    services: &Services,
    inode: Inode,
    is_open_elsewhere: bool,
) {
    if state.delegations.is_held(inode) || !services.namespace.holds_delegation(inode) {
        return;
    }
    if is_open_elsewhere {
        return_delegations(state, services, &[inode]);
    } else {
        state.delegations.accept(inode, || services.namespace.holds_delegation(inode));
    }
}

/// Publishes the files' metadata and keeps their delegations.
pub(crate) fn flush(state: &MountState, services: &Services, inodes: &[Inode]) {
    for inodes in inodes.chunks(WRITE_REPORTS_MAX) {
        commit(state, services, inodes.iter().copied(), true);
    }
}

/// Waits for appends in progress, publishes the files' metadata and stops using their delegations, even if
/// publishing fails.
pub(crate) fn return_delegations(state: &MountState, services: &Services, inodes: &[Inode]) {
    for inodes in inodes.chunks(WRITE_REPORTS_MAX) {
        let paused: Vec<_> = inodes.iter().filter_map(|inode| state.delegations.pause(*inode)).collect();
        commit(state, services, paused.iter().map(DelegationPause::inode), false);
        paused.iter().for_each(DelegationPause::relinquish);
    }
}

/// Commits one batch. On failure the metadata stays dirty, so a later flush retries it.
fn commit(
    state: &MountState,
    services: &Services,
    inodes: impl Iterator<Item = Inode>,
    keep_delegation: bool,
) {
    let update = |inode| {
        let unchanged = (services.cluster.applied(), 0);
        let (index, size) =
            state.files.get(inode).and_then(|file| file.uncommitted_size()).unwrap_or(unchanged);
        WriteReport { inode, written: state.mtimes.get(inode), size, index, keep_delegation }
    };
    let updates: Vec<_> = inodes.map(update).collect();
    let Some(member) = services.namespace.member().filter(|_| !updates.is_empty()) else { return };
    if let Err(error) = services.namespace.run(&Command::ReportWrites { member, files: updates.clone() }) {
        return tracing::debug!(%error, "failed to publish sizes and modification times");
    }
    for update in updates {
        if let Some(mtime) = update.written {
            state.mtimes.mark_published(update.inode, mtime);
        }
        if let Some(file) = state.files.get(update.inode).filter(|_| update.size > 0) {
            mark_size_published(services, &file, update.size);
        }
    }
}

/// Marks `size` as clean. If a truncation made the namespace ignore the update, the size stays dirty, so that
/// appends after the truncation are published again.
fn mark_size_published(services: &Services, file: &File, size: u64) {
    let inode = file.inode();
    if let Ok((index, QueryResult::File(info))) =
        services.namespace.query_local_with_index(&Query::File { inode })
        && (info.attr.size >= size || !services.namespace.holds_delegation(inode))
    {
        file.on_size_committed(size, (index, info.attr.size));
    }
}
