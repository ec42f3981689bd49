//! Namespace operations as the file system needs them: admitted against the cluster's memory, applied to the
//! pager's files, and failing with an errno.

use std::sync::Arc;

use rustix::io::Errno;
use scios::node::AnyCluster;

use super::errno::{namespace_errno, pager_errno, queried_attr, unexpected_response};
use crate::expiry;
use crate::namespace::limits::{GUARANTEED_PIECES, MEMORY_SHARE_DIVISOR};
use crate::namespace::replicas::{ReplicaChange, ReplicaOp};
use crate::namespace::{
    Applied, Attr, AttrChanges, Command, CommandResult, FileInfo, Inode, Layout, NamespaceClient, Query,
    QueryResult, Time,
};
use crate::pager::{File, Pager};

/// Methods block, unless they use only the local replica.
#[derive(Debug)]
pub struct Metadata {
    cluster: Arc<AnyCluster>,
    namespace: Arc<NamespaceClient>,
    pager: Arc<Pager>,
}

impl Metadata {
    pub(super) fn new(
        cluster: &Arc<AnyCluster>,
        namespace: &Arc<NamespaceClient>,
        pager: &Arc<Pager>,
    ) -> Self {
        Self { cluster: Arc::clone(cluster), namespace: Arc::clone(namespace), pager: Arc::clone(pager) }
    }

    /// Runs a linearizable namespace query.
    pub(crate) fn query(&self, query: &Query) -> Result<QueryResult, Errno> {
        self.namespace.query(query).map_err(namespace_errno)
    }

    fn run(&self, command: &Command) -> Result<Applied, Errno> {
        self.admit(command)?;
        self.namespace.run(command).map_err(namespace_errno)
    }

    /// Fails with ENOSPC if the command enlarges the namespace and some member cannot store that. While this
    /// node has room, a full member can move pages here.
    pub(crate) fn admit(&self, command: &Command) -> Result<(), Errno> {
        match command {
            _ if command.needs_room() => {
                self.check_namespace_share()?;
                self.pager.wait_for_metadata_room().map_err(pager_errno)
            }
            // A hole frees memory, so it must not wait for any.
            Command::Punch { inode, pages: 1.., .. }
                if self
                    .local_layout(*inode)
                    .is_some_and(|layout| layout.piece_count() >= GUARANTEED_PIECES) =>
            {
                self.check_namespace_share()
            }
            _ => Ok(()),
        }
    }

    fn check_namespace_share(&self) -> Result<(), Errno> {
        let smallest = self.cluster.view().contributors().map(|member| member.memory).min();
        if smallest.is_some_and(|memory| self.namespace.heap_bytes() as u64 >= memory / MEMORY_SHARE_DIVISOR)
        {
            return Err(Errno::NOSPC);
        }
        Ok(())
    }

    /// Commits a namespace command and returns its log index.
    pub(crate) fn commit(&self, command: &Command) -> Result<u64, Errno> {
        Ok(self.run(command)?.index)
    }

    /// Commits a command on one inode and returns the new attributes and the log index.
    pub(crate) fn commit_inode(&self, command: &Command) -> Result<(Attr, u64), Errno> {
        let applied = self.run(command)?;
        match applied.result {
            CommandResult::Attr(attr) => Ok((attr, applied.index)),
            _ => Err(unexpected_response("inode command")),
        }
    }

    pub(crate) fn attr(&self, inode: Inode) -> Result<Attr, Errno> {
        queried_attr(self.namespace.query(&Query::GetAttr { inode }))
    }

    /// Returns attributes from the local replica, together with this node's unpublished changes.
    pub(crate) fn local_attr(&self, inode: Inode) -> Result<Attr, Errno> {
        self.namespace.read(|replica| {
            Ok(self.namespace.with_local_changes(replica, replica.attr(inode).ok_or(Errno::STALE)?))
        })
    }

    pub(crate) fn set_attr(&self, inode: Inode, changes: AttrChanges) -> Result<(Attr, u64), Errno> {
        self.commit_inode(&Command::SetAttr { inode, changes, now: Time::now() })
    }

    /// Checks the local replica for set-user-ID and set-group-ID bits, which another node may have set since
    /// the file was opened.
    pub(crate) fn is_setid(&self, inode: Inode) -> bool {
        let result = self.namespace.query_local(&Query::GetAttr { inode });
        matches!(result, Ok(QueryResult::Attr(attr)) if attr.mode & 0o6000 != 0)
    }

    /// Checks the local replica for discarded writes to a file of which no program has been told.
    pub(crate) fn has_write_error(&self, inode: Inode) -> bool {
        self.namespace.read(|namespace| namespace.replicas().write_error(inode).is_some())
    }

    /// Returns the error that tells a program of the discarded writes to a file. Later calls succeed again.
    pub(crate) fn report_write_error(&self, inode: Inode) -> Errno {
        tracing::warn!(
            inode,
            "reporting EIO, because a failure has discarded writes to the file; see scifs check"
        );
        self.clear_write_error(inode).err().unwrap_or(Errno::IO)
    }

    /// Records that a program knows of the discarded writes to a file.
    fn clear_write_error(&self, inode: Inode) -> Result<(), Errno> {
        if let Some(rollbacks) = self.namespace.read(|namespace| namespace.replicas().write_error(inode)) {
            let op = ReplicaOp::ClearWriteError { rollbacks };
            self.commit(&Command::ChangeReplicas(vec![ReplicaChange { inode, op }]))?;
        }
        Ok(())
    }

    /// Queries the current size and layout of a regular file and applies them to the pager.
    pub(crate) fn refresh(&self, inode: Inode) -> Result<(Arc<File>, FileInfo), Errno> {
        self.refresh_with(inode, |file, index, info| {
            self.pager.apply_info(file, index, info);
            Ok(())
        })
    }

    fn refresh_with(
        &self,
        inode: Inode,
        apply: impl FnOnce(&Arc<File>, u64, &FileInfo) -> Result<(), Errno>,
    ) -> Result<(Arc<File>, FileInfo), Errno> {
        let doubted = self.pager.files().get(inode).map(|file| (file.doubts().raised(), file));
        let query = Query::File { inode };
        let (index, QueryResult::File(info)) =
            self.namespace.query_with_index(&query).map_err(namespace_errno)?
        else {
            return Err(unexpected_response("file"));
        };
        let file = self.pager.file(inode).map_err(pager_errno)?;
        // Events were ignored until the pager knew the file, so the local replica may have newer changes.
        match self.namespace.query_local_with_index(&query) {
            Ok((newer, QueryResult::File(info))) if newer > index => apply(&file, newer, &info)?,
            _ => apply(&file, index, &info)?,
        }
        if let Some((doubts, file)) = doubted {
            file.doubts().settle(doubts);
        }
        Ok((file, info))
    }

    /// Refreshes a file and returns its size. Unlike `refresh`, this may be called for a READ that fills the
    /// page cache, because it does not wait for an invalidation for ever.
    pub(crate) fn current_size(&self, inode: Inode) -> Result<u64, Errno> {
        let (_, info) = self.refresh_with(inode, |file, index, info| {
            if self.pager.try_apply_info(file, index, info).is_err() {
                expiry::LAYOUT.count();
                return Err(Errno::IO);
            }
            Ok(())
        })?;
        Ok(info.attr.size)
    }

    /// Refreshes a file from the local replica, which includes every command that this node has committed.
    pub(crate) fn refresh_local(&self, inode: Inode) -> Result<(Arc<File>, FileInfo), Errno> {
        // Register the file first, so that no event after the query is missed.
        let file = self.pager.file(inode).map_err(pager_errno)?;
        let query = Query::File { inode };
        let (index, QueryResult::File(info)) =
            self.namespace.query_local_with_index(&query).map_err(namespace_errno)?
        else {
            return Err(unexpected_response("file"));
        };
        self.pager.apply_info(&file, index, &info);
        Ok((file, info))
    }

    /// Returns a file's layout according to the local replica, or `None` if it has been deleted.
    pub(crate) fn local_layout(&self, inode: Inode) -> Option<Layout> {
        match self.namespace.query_local(&Query::File { inode }) {
            Ok(QueryResult::File(info)) => Some(info.layout),
            _ => None,
        }
    }

    /// Discards `pages` pages by changing the file's layout, which needs no free memory. A count of 0 means
    /// all pages beyond EOF. Returns the log index; other nodes may not have applied it yet.
    pub(crate) fn discard_pages(&self, inode: Inode, first_page: u32, pages: u32) -> Result<u64, Errno> {
        let index = self.commit(&Command::Punch { inode, first_page, pages, now: Time::now() })?;
        self.refresh_local(inode)?;
        Ok(index)
    }
}
