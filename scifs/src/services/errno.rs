//! Translates the errors of the namespace, the pager and replication into the errno of a system call.

use rustix::io::Errno;

use crate::expiry;
use crate::namespace::{Attr, FsError, Inode, NamespaceError, QueryResult};
use crate::pager::PagerError;
use crate::replication::ReplicationError;

/// Extracts the attributes from the result of a lookup or getattr query.
pub(crate) fn queried_attr(result: Result<QueryResult, NamespaceError>) -> Result<Attr, Errno> {
    match result.map_err(namespace_errno)? {
        QueryResult::Attr(attr) => Ok(attr),
        _ => Err(unexpected_response("getattr")),
    }
}

/// Maps a namespace error to an errno, and logs it unless it is an ordinary POSIX error.
pub(crate) fn namespace_errno(error: NamespaceError) -> Errno {
    match error {
        NamespaceError::Fs(FsError::Stale) => expiry::ORPHAN.count(),
        NamespaceError::Fs(_) => {}
        _ => tracing::warn!(%error, "namespace request failed"),
    }
    error.errno()
}

/// Logs a namespace response of the wrong type and returns EIO.
pub(crate) fn unexpected_response(request: &'static str) -> Errno {
    tracing::error!(request, "unexpected response type from the namespace");
    Errno::IO
}

pub(crate) fn pager_errno(error: PagerError) -> Errno {
    tracing::debug!(%error, "page request failed");
    match error {
        PagerError::Full => Errno::NOSPC,
        PagerError::Deleted => Errno::STALE,
        PagerError::Range => Errno::FBIG,
        PagerError::Busy => Errno::AGAIN,
        PagerError::NoMemfd => Errno::NFILE,
        PagerError::Lost | PagerError::BadFrame | PagerError::MembershipEnded => Errno::IO,
    }
}

/// Logs a failure to replicate a file, and returns the error for the caller.
pub(crate) fn replication_errno(inode: Inode, error: ReplicationError) -> Errno {
    tracing::warn!(inode, "failed to sync a replicated file: {error}");
    if error == ReplicationError::Full { Errno::NOSPC } else { Errno::IO }
}
