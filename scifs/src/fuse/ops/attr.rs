//! LOOKUP, GETATTR, SETATTR and STATFS.

use std::sync::Arc;
use std::time::Duration;

use fuser::{FileAttr, INodeNo, ReplyAttr, ReplyEntry, ReplyStatfs};
use rustix::io::Errno;

use super::control;
use crate::fuse::cache::{Request, Timeouts};
use crate::fuse::convert::{PAGE, current_node_id, entry_attr, file_attr, inode_of};
use crate::fuse::reply::{GENERATION, Reply, SendValue};
use crate::fuse::size::truncate::truncate;
use crate::fuse::state::{MountState, Pool};
use crate::namespace::limits::NAME_BYTES_MAX;
use crate::namespace::{Attr, AttrChanges, Inode, Query, QueryResult};
use crate::pager::FileTable;
use crate::services::Services;
use crate::services::errno::{queried_attr, unexpected_response};

pub(crate) fn lookup(
    state: &Arc<MountState>,
    parent: Inode,
    name: &[u8],
    thread: u32,
    reply: Reply<ReplyEntry>,
) {
    let lookup = Query::Lookup { parent, name: name.to_vec() };
    query(state, lookup.clone(), move |state, found| send_entry(state, &lookup, found, thread, reply));
}

fn send_entry(
    state: &MountState,
    query: &Query,
    found: Result<Attr, Errno>,
    thread: u32,
    reply: Reply<ReplyEntry>,
) {
    let entry = match &found {
        Ok(attr) => entry_attr(attr, &state.files),
        // Node ID 0 reports an absent name, and unlike ENOENT it can have a timeout.
        Err(Errno::NOENT) => FileAttr { ino: INodeNo(0), ..control::ATTR },
        Err(errno) => return reply.error(*errno),
    };
    let timeouts = timeouts(state, Request { thread, id: reply.id() }, query, found.as_ref().ok(), entry.ino);
    reply.finish().entry_with_ttls(&timeouts.attributes, &timeouts.name, &entry, GENERATION);
}

pub(crate) fn get(state: &Arc<MountState>, node: INodeNo, thread: u32, reply: Reply<ReplyAttr>) {
    let inode = inode_of(node);
    query(state, Query::GetAttr { inode }, move |state, found| match found {
        Ok(attr) => {
            let request = Request { thread, id: reply.id() };
            let timeouts = timeouts(state, request, &Query::GetAttr { inode }, Some(&attr), node);
            reply.finish().attr(&timeouts.attributes, &file_attr(&attr, &state.files));
        }
        Err(errno) => reply.error(errno),
    });
}

fn timeouts(
    state: &MountState,
    request: Request,
    query: &Query,
    found: Option<&Attr>,
    node: INodeNo,
) -> Timeouts {
    // A fenced file has several inodes in the kernel, and a recall reaches only the first.
    if found.is_some_and(|attr| node.0 != attr.inode || node != current_node_id(attr.inode, &state.files)) {
        return Timeouts::default();
    }
    let mut timeouts = state.cache.timeouts(request, query, found);
    // The fast path changes `st_blocks` and `mtime` without the kernel noticing.
    if found.is_some_and(|attr| state.fast_path.is_used_for(attr.inode)) {
        timeouts.attributes = Duration::ZERO;
    }
    timeouts
}

/// Finds the attributes that `query` asks for. Uses a pool thread only if the asynchronous query fails.
pub(super) fn query(
    state: &Arc<MountState>,
    query: Query,
    done: impl FnOnce(&Arc<MountState>, Result<Attr, Errno>) + Send + 'static,
) {
    let services = match state.incarnations.current() {
        Ok(services) => services,
        Err(errno) => return done(state, Err(errno)),
    };
    let done = |state: &Arc<MountState>, found: Result<Attr, Errno>| match found {
        Ok(attr) if state.must_prepare_kernel_for(&attr) => {
            state
                .defer(Pool::Namespace, move |state| done(state, state.prepare_kernel_for(&attr).and(found)));
        }
        _ => done(state, found),
    };
    if let Some(found) = state.cache.find(&services, &query) {
        return done(state, found);
    }
    let state = Arc::downgrade(state);
    let retry = query.clone();
    services.namespace.query_async(&query, move |result| {
        // Dropping a reply fails its request with EIO.
        let Some(state) = state.upgrade() else { return };
        match result {
            Some(result) => done(&state, queried_attr(result)),
            None => state.defer(Pool::Namespace, move |state| {
                let services = state.incarnations.current();
                done(state, services.and_then(|services| queried_attr(services.namespace.query(&retry))));
            }),
        }
    });
}

/// Returns attributes for the writeback barrier's open, during which a fault keeps its page locked. A receive
/// thread may be waiting for that page, so this uses the local replica. The kernel is made to ignore the
/// values, because they may be stale and applying a size can block on the page too.
pub(crate) fn for_barrier(state: &MountState, node: INodeNo) -> Result<FileAttr, Errno> {
    let inode = inode_of(node);
    let attr = queried_attr(state.incarnations.current()?.namespace.query_local(&Query::GetAttr { inode }))?;
    state.page_cache.invalidate_attributes(node).map_err(|_| Errno::IO)?;
    Ok(FileAttr { ino: node, ..file_attr(&attr, &state.files) })
}

/// Returns attributes for the inode probe, which must not wait for another node either.
pub(crate) fn for_inode_probe(state: &MountState, node: INodeNo) -> Result<FileAttr, Errno> {
    let inode = inode_of(node);
    let Some(file) = state.files.get(inode) else { return for_barrier(state, node) };
    let attr = state.incarnations.current()?.metadata.local_attr(inode)?;
    file.kernel().offer_permissions(attr.permissions());
    Ok(file_attr(&Attr { size: file.size(), ..attr }, &state.files))
}

/// Changes attributes. `changes` is evaluated again before the commit, so that UTIME_NOW is later than any
/// write that this request waited for.
pub(crate) fn set(
    state: &Arc<MountState>,
    inode: Inode,
    changes: impl Fn() -> AttrChanges + Send + 'static,
    reply: Reply<ReplyAttr>,
) {
    let AttrChanges { size, mtime, .. } = changes();
    if size.is_some() {
        return truncate(state, inode, changes, reply);
    }
    let may_have_dirty_pages =
        mtime.is_some() && state.files.get(inode).is_some_and(|file| file.has_writers());
    if !may_have_dirty_pages
        && let Ok(services) = state.incarnations.current()
        && let Some(attr) = state.publisher.defer_attrs(&services, inode, changes())
    {
        state.on_attributes_forced(&attr);
        return reply.send(Ok(file_attr(&attr, &state.files)));
    }
    let pool = if mtime.is_some() { Pool::Invalidate } else { Pool::Namespace };
    reply_from(state, pool, reply, file_attr, move |state, services| {
        // Write back dirty mapped pages now, or their later writeback would overwrite the new mtime.
        if mtime.is_some()
            && let Some(file) = state.files.get(inode).filter(|file| file.has_writers())
        {
            services.pager.io().flush_page_cache(&file);
        }
        if let Some(attr) = state.publisher.defer_attrs(services, inode, changes()) {
            return Ok(attr);
        }
        if state.publisher.attrs.is_dirty(inode) {
            state.publisher.publish(services, inode)?;
        }
        let superseded = mtime.and(state.mtimes.get(inode));
        let (attr, _) = services.metadata.set_attr(inode, changes())?;
        if let Some(superseded) = superseded {
            state.mtimes.mark_published(inode, superseded);
        }
        Ok(attr)
    });
}

/// Runs a change of an existing inode on a thread pool, and replies with the new attributes.
pub(crate) fn reply_from<R: SendValue<Value = FileAttr>>(
    state: &Arc<MountState>,
    pool: Pool,
    reply: Reply<R>,
    convert: fn(&Attr, &FileTable) -> FileAttr,
    change: impl FnOnce(&MountState, &Services) -> Result<Attr, Errno> + Send + 'static,
) {
    let services = state.incarnations.current();
    state.defer(pool, move |state| match services.and_then(|services| change(state, &services)) {
        Ok(attr) => {
            state.on_attributes_forced(&attr);
            reply.send(Ok(convert(&attr, &state.files)));
        }
        Err(errno) => reply.error(errno),
    });
}

/// Reports the combined memory of all members as the capacity of the file system.
pub(crate) fn statfs(state: &Arc<MountState>, reply: Reply<ReplyStatfs>) {
    state.defer(Pool::Namespace, |state| {
        let usage = state.incarnations.current().and_then(|services| {
            match services.metadata.query(&Query::StatFs)? {
                QueryResult::Totals(totals) => Ok((totals, services.capacity.cluster_memory())),
                _ => Err(unexpected_response("statfs")),
            }
        });
        match usage {
            Ok((totals, memory)) => reply.finish().statfs(
                memory.total_bytes / PAGE,
                memory.free_bytes / PAGE,
                memory.free_bytes / PAGE,
                totals.inodes_max,
                totals.inodes_max.saturating_sub(totals.inodes),
                PAGE as u32,
                NAME_BYTES_MAX as u32,
                PAGE as u32,
            ),
            Err(errno) => reply.error(errno),
        }
    });
}
