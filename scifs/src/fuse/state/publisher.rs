//! Publishes locally buffered sizes, modification times and attributes to the namespace, and accepts and
//! returns size delegations.

use std::collections::BTreeSet;
use std::sync::Arc;

use rustix::io::Errno;

use super::deferred_attrs::DeferredAttrs;
use super::delegations::{DelegationPause, Delegations};
use super::mtimes::Mtimes;
use crate::namespace::limits::WRITE_REPORTS_MAX;
use crate::namespace::{Attr, AttrChanges, Command, Inode, NamespaceError, Query, QueryResult, WriteReport};
use crate::pager::{File, FileTable, LocalExtension};
use crate::services::Services;
use crate::services::errno::{namespace_errno, queried_attr, replication_errno};

/// The methods that take [`Services`] block, unless they say otherwise.
pub(crate) struct Publisher {
    /// Each file has its unpublished size.
    files: Arc<FileTable>,
    mtimes: Arc<Mtimes>,
    delegations: Arc<Delegations>,
    pub(crate) attrs: DeferredAttrs,
}

impl Publisher {
    pub(super) fn new(files: &Arc<FileTable>, mtimes: &Arc<Mtimes>, delegations: &Arc<Delegations>) -> Self {
        Self {
            files: Arc::clone(files),
            mtimes: Arc::clone(mtimes),
            delegations: Arc::clone(delegations),
            attrs: DeferredAttrs::default(),
        }
    }

    /// Returns whether the file has an unpublished size, attribute, modification time or close.
    pub(crate) fn is_dirty(&self, inode: Inode) -> bool {
        self.mtimes.is_dirty(inode)
            || self.mtimes.closes.is_unreported(inode)
            || self.has_delegated_changes(inode)
    }

    /// Returns whether the file has an unpublished size or attribute, which other nodes must not miss.
    pub(crate) fn has_delegated_changes(&self, inode: Inode) -> bool {
        self.unpublished_size(inode).is_some() || self.attrs.is_dirty(inode)
    }

    /// Changes the attributes of a new file without a commit if that is safe, and returns them. Does not
    /// block.
    pub(crate) fn defer_attrs(
        &self,
        services: &Services,
        inode: Inode,
        changes: AttrChanges,
    ) -> Option<Attr> {
        // Like an append, this keeps the delegation from being returned meanwhile.
        let _guard = self.delegations.begin_append(inode)?;
        if !self.delegations.is_original(inode) || !services.cluster.has_lease() {
            return None;
        }
        self.attrs.insert(&services.metadata.local_attr(inode).ok()?, changes)
    }

    fn unpublished_size(&self, inode: Inode) -> Option<LocalExtension> {
        self.files.get(inode)?.cached_size().uncommitted()
    }

    pub(crate) fn dirty_files(&self) -> Vec<Inode> {
        let mut candidates = BTreeSet::from_iter(self.mtimes.dirty());
        // A size grows locally only under a delegation.
        candidates.extend(self.delegations.inodes());
        candidates.extend(self.attrs.dirty());
        candidates.extend(self.mtimes.closes.unreported());
        candidates.into_iter().filter(|inode| self.is_dirty(*inode)).collect()
    }

    /// Commits the size of a replicated file, and puts its data on all replicas.
    pub(crate) fn sync_replicas(&self, services: &Services, inode: Inode) -> Result<(), Errno> {
        // The data comes first, so that a crash in between does not leave zeros at the end of the file.
        services.replicator.sync(inode).map_err(|error| replication_errno(inode, error))?;
        self.publish(services, inode)?;
        // A commit is only on a majority of the voters, which may be fewer nodes than the file wants.
        let (index, wanted) =
            services.namespace.read(|namespace| (namespace.applied(), namespace.replicas().wanted(inode)));
        let majority = services.cluster.status().voters.len() / 2 + 1;
        if usize::from(wanted) > majority {
            services.namespace.barrier(index).map_err(namespace_errno)?;
        }
        Ok(())
    }

    /// Publishes a file's metadata, if it has any. Fails unless other nodes can then see all appends that
    /// preceded the call.
    pub(crate) fn publish(&self, services: &Services, inode: Inode) -> Result<(), Errno> {
        if !self.is_dirty(inode) {
            return Ok(());
        }
        let before = self.unpublished_size(inode);
        let has_attrs = self.attrs.is_dirty(inode);
        let is_committed = self.commit(services, &[self.report(services, inode)]);
        // Another process may have appended during the commit, so the size can be dirty again.
        let is_published = before.is_none() || is_committed && self.unpublished_size(inode) != before;
        if is_published && (is_committed || !has_attrs) { Ok(()) } else { Err(Errno::IO) }
    }

    /// Starts using a newly granted delegation, if any, or returns it if another node has the file open.
    pub(crate) fn accept_delegation(&self, services: &Services, inode: Inode, is_open_elsewhere: bool) {
        if self.delegations.is_held(inode) || !services.namespace.holds_delegation(inode) {
            return;
        }
        if is_open_elsewhere {
            self.return_delegations(services, &[inode]);
        } else {
            self.delegations.accept(inode, || services.namespace.holds_delegation(inode));
        }
    }

    /// Works like `publish` after the last writer has closed the file, when further appends are unlikely.
    pub(crate) fn publish_and_return(&self, services: &Services, inode: Inode) -> Result<(), Errno> {
        let timeout = services.pager.patience().for_operations();
        let pause = self.delegations.pause(inode, timeout).ok_or(Errno::IO)?;
        self.return_paused(services, std::slice::from_ref(&pause));
        // The pause keeps a process that has just opened the file from making the size dirty again.
        if self.has_delegated_changes(inode) { Err(Errno::IO) } else { Ok(()) }
    }

    /// Publishes the files' metadata and keeps their delegations.
    pub(crate) fn flush(&self, services: &Services, inodes: &[Inode]) {
        for inodes in inodes.chunks(WRITE_REPORTS_MAX) {
            let reports: Vec<_> = inodes.iter().map(|inode| self.report(services, *inode)).collect();
            self.commit(services, &reports);
        }
    }

    /// Waits for appends in progress, publishes the files' metadata and stops using their delegations, even
    /// if publishing fails.
    pub(crate) fn return_delegations(&self, services: &Services, inodes: &[Inode]) {
        let timeout = services.pager.patience().for_operations();
        for inodes in inodes.chunks(WRITE_REPORTS_MAX) {
            let pauses: Vec<_> =
                inodes.iter().filter_map(|inode| self.delegations.pause(*inode, timeout)).collect();
            self.return_paused(services, &pauses);
        }
    }

    fn return_paused(&self, services: &Services, pauses: &[DelegationPause<'_>]) {
        let mut reports = Vec::new();
        for pause in pauses {
            reports.push(WriteReport { keep_delegation: false, ..self.report(services, pause.inode()) });
        }
        self.commit(services, &reports);
        for pause in pauses {
            pause.relinquish();
        }
    }

    /// Describes the buffered metadata of a file. A size of 0 leaves the size unchanged.
    fn report(&self, services: &Services, inode: Inode) -> WriteReport {
        // This comes first, so that the report has the size and the time of the writes before the close.
        let is_closed = self.mtimes.closes.take(inode);
        let applied = services.cluster.applied();
        let LocalExtension { index, size } =
            self.unpublished_size(inode).unwrap_or(LocalExtension { index: applied, size: 0 });
        WriteReport { inode, written: self.mtimes.get(inode), size, index, keep_delegation: true, is_closed }
    }

    /// Commits one batch, and returns whether that succeeded. On failure the metadata stays dirty, so a later
    /// flush retries it.
    fn commit(&self, services: &Services, reports: &[WriteReport]) -> bool {
        if reports.is_empty() {
            return true;
        }
        if let Err(error) = self.run(services, reports) {
            for report in reports.iter().filter(|report| report.is_closed) {
                self.mtimes.closes.put_back(report.inode);
            }
            tracing::debug!(%error, "failed to publish sizes and modification times");
            return false;
        }
        for report in reports {
            if let Some(mtime) = report.written {
                self.mtimes.mark_published(report.inode, mtime);
            }
            if report.size > 0
                && let Some(file) = self.files.get(report.inode)
            {
                mark_size_published(services, &file, report.size);
            }
        }
        true
    }

    /// Commits reports, each after the deferred attributes of its file.
    fn run(&self, services: &Services, reports: &[WriteReport]) -> Result<(), NamespaceError> {
        let namespace = &services.namespace;
        let member = namespace.member().ok_or(NamespaceError::NotMember { operation: "report writes" })?;
        let (with_attrs, files): (Vec<WriteReport>, _) =
            reports.iter().partition(|report| self.attrs.is_dirty(report.inode));
        for report in with_attrs {
            let committed =
                || queried_attr(namespace.query_local(&Query::GetAttr { inode: report.inode })).ok();
            self.attrs.publish(report.inode, committed, |mut commands| {
                commands.push(Command::ReportWrites { member, files: vec![report] });
                namespace.run(&Command::batch(&commands)).map(drop)
            })?;
        }
        if !files.is_empty() {
            namespace.run(&Command::ReportWrites { member, files })?;
        }
        Ok(())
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
        file.cached_size().on_committed(size, index, info.attr.size);
    }
}
