//! LOOKUP and GETATTR, and the replies that create an inode in the kernel.
//!
//! The kernel may apply the first two late, or ignore them. Its inode is therefore corrected before the
//! reply, as `docs/internals/kernel-inodes.md` explains.

use std::sync::Arc;
use std::time::Duration;

use fuser::{FileAttr, INodeNo, ReplyAttr, ReplyEntry};
use rustix::io::Errno;

use super::dir::Entry;
use crate::expiry;
use crate::fuse::convert::{current_node_id, entry_attr, file_attr, inode_of};
use crate::fuse::inodes::{Belief, Creation, Goal, Record, Request, Values, Verdict};
use crate::fuse::limits::{CORRECTION_WAIT_MAX, SHRINK_WAIT_MAX};
use crate::fuse::reply::Reply;
use crate::fuse::state::{MountState, Pool, Stuck, report_timeout};
use crate::namespace::{Attr, Inode, Kind, Query, ROOT};
use crate::services::Services;
use crate::services::errno::{namespace_errno, queried_attr};

/// Whether the kernel's inode has been brought up to date for a reply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Preparation {
    Complete,
    Impossible,
}

pub(crate) fn lookup(state: &Arc<MountState>, entry: Entry, reply: Reply<ReplyEntry>) {
    query(state, Query::Lookup { parent: entry.parent, name: entry.name.clone() }, move |state, found| {
        let attr = match found {
            Ok(attr) => attr,
            Err(errno) => return reply.error(errno),
        };
        let node = current_node_id(attr.inode, &state.files);
        let needs_goals = state.inodes.table.update(node, |record| {
            record.belief.on_request(reply.request());
            record.belief.has_other_owner(Values::of(&attr)) || is_created_elsewhere(record, &entry)
        });
        if needs_goals != Some(true) && !is_unknown_link(state, &entry, &attr) {
            return reply.send(Ok(offer_entry(state, node, &attr, Preparation::Complete)));
        }
        let state = Arc::clone(state);
        Arc::clone(&state.inodes).spawn(move |_| {
            let preparation = prepare_entry(&state, &entry, node);
            reply.send(preparation.map(|preparation| offer_entry(&state, node, &attr, preparation)));
        });
    });
}

/// Returns whether a name could reveal a file before the kernel has applied the reply that creates it.
fn is_created_elsewhere(record: &Record, entry: &Entry) -> bool {
    record.creation.is_some_and(|creation| creation.parent != entry.parent)
}

/// Returns whether the local replica lacks a hard link. An UNLINK finds its file there.
fn is_unknown_link(state: &MountState, entry: &Entry, attr: &Attr) -> bool {
    let occupant = |services: Arc<Services>| {
        services.namespace.read(|replica| replica.paths().inode_at(entry.parent, &entry.name))
    };
    attr.kind != Kind::Directory
        && attr.links > 1
        && state.incarnations.current().map(occupant) != Ok(Some(attr.inode))
}

fn prepare_entry(state: &MountState, entry: &Entry, node: INodeNo) -> Result<Preparation, Errno> {
    state.incarnations.current()?.namespace.catch_up().map_err(namespace_errno)?;
    if state.inodes.table.with(node, |record| is_created_elsewhere(record, entry)) == Some(true) {
        state.inodes.reach_all(node, &[Goal::Applied])?;
    }
    match state.inodes.reach_within(node, Goal::Permissions, CORRECTION_WAIT_MAX) {
        Ok(()) => {}
        Err(Stuck::TimedOut) => expiry::CORRECTION.count(),
        Err(Stuck::Unreachable) => return Ok(Preparation::Impossible),
    }
    Ok(Preparation::Complete)
}

/// Makes the reply to a LOOKUP harmless, and returns it.
pub(super) fn offer_entry(
    state: &MountState,
    node: INodeNo,
    attr: &Attr,
    preparation: Preparation,
) -> FileAttr {
    let values = Values::of(attr);
    let verdict = state.inodes.table.add_lookup(node, values, |record| {
        record.belief.on_entry(values);
        judge(record, values, preparation)
    });
    state.inodes.obey(node, verdict);
    entry_attr(node, attr, &state.files)
}

/// Makes the reply to a GETATTR harmless.
pub(super) fn offer_attr(
    state: &MountState,
    node: INodeNo,
    attr: &Attr,
    preparation: Preparation,
) -> Verdict {
    let values = Values::of(attr);
    let judge = |record: &mut Record| judge(record, values, preparation);
    let verdict = if node.0 == ROOT {
        // No LOOKUP names the root.
        state.inodes.table.add_lookup(node, values, judge)
    } else {
        state.inodes.table.with(node, judge).unwrap_or(Verdict::Cancel)
    };
    state.inodes.obey(node, verdict);
    verdict
}

fn judge(record: &mut Record, values: Values, preparation: Preparation) -> Verdict {
    if preparation == Preparation::Complete {
        return record.belief.judge(values);
    }
    expiry::MOUNT_POINT.count();
    if !std::mem::replace(&mut record.needs_access_checks, true) {
        tracing::warn!(
            "cannot correct an inode in the kernel, which may use an old size or mode; keep the mount point and \
             its directories accessible to the daemon"
        );
    }
    record.belief.judge_unprepared(values)
}

/// Returns the reply to a request that has created an inode in the directory `parent`.
pub(crate) fn new_entry(
    state: &MountState,
    request: Request,
    parent: Inode,
    attr: &Attr,
) -> Result<FileAttr, Errno> {
    let node = INodeNo(attr.inode);
    if attr.kind != Kind::File {
        return Ok(offer_entry(state, node, attr, Preparation::Complete));
    }
    let services = state.incarnations.latest()?;
    services.namespace.read(|replica| {
        let attr = services.namespace.with_local_changes(replica, replica.attr(attr.inode).unwrap_or(*attr));
        let values = Values::of(&attr);
        state.inodes.table.add_lookup(node, values, |record| {
            // The kernel applies the reply without the inode's lock, so it must not be using the inode yet.
            // That takes a link or a rename on another node. After this error, the kernel repeats its lookup.
            if record.is_used {
                record.forget(1);
                return Err(Errno::STALE);
            }
            record.belief = Belief::new(values);
            record.belief.force(request, Goal::Forcible, values);
            record.creation = Some(Creation { request, parent });
            Ok(entry_attr(node, &attr, &state.files))
        })
    })
}

/// Serves a GETATTR. One that names a handle `is_locked`: it comes from lseek(2), which holds the inode's
/// lock.
pub(crate) fn get(state: &Arc<MountState>, node: INodeNo, is_locked: bool, reply: Reply<ReplyAttr>) {
    let request = reply.request();
    state
        .inodes
        .table
        .on_use(node, |belief| if is_locked { belief.on_locked() } else { belief.on_request(request) });
    query(state, Query::GetAttr { inode: inode_of(node) }, move |state, found| {
        let attr = match found {
            Ok(attr) => attr,
            Err(errno) => return reply.error(errno),
        };
        let values = Values::of(&attr);
        let is_prepared = state.inodes.with_current(node, |record, current| {
            record.belief.is_prepared_for(values, Values::of(&current), is_locked)
        });
        if is_prepared == Some(true) {
            return send_attr(state, node, &attr, Preparation::Complete, reply);
        }
        let state = Arc::clone(state);
        Arc::clone(&state.inodes).spawn(move |_| match prepare_attr(&state, node, values, is_locked) {
            Ok(preparation) => send_attr(&state, node, &attr, preparation, reply),
            Err(errno) => reply.error(errno),
        });
    });
}

fn prepare_attr(
    state: &MountState,
    node: INodeNo,
    values: Values,
    is_locked: bool,
) -> Result<Preparation, Errno> {
    state.incarnations.current()?.namespace.catch_up().map_err(namespace_errno)?;
    let mut preparation = Preparation::Complete;
    for goal in Belief::goals_of_getattr(values.size, is_locked) {
        // stat(2) itself does not depend on this goal, and the reply to a local truncation reaches it too.
        let is_optional = goal == Goal::Shrunk;
        if is_optional && state.truncations.is_running(inode_of(node)) {
            continue;
        }
        let result = if is_optional {
            state.inodes.reach_within(node, goal, SHRINK_WAIT_MAX)
        } else {
            state.inodes.reach(node, goal)
        };
        match result {
            Ok(()) => {}
            Err(Stuck::TimedOut) if is_optional => expiry::CORRECTION.count(),
            Err(Stuck::TimedOut) => return Err(report_timeout(node, goal)),
            // The reply cannot lower the size of a mapped file either, so SEEK_END would be wrong.
            Err(Stuck::Unreachable) if goal == Goal::Exact && is_mapped(state, node) => {
                expiry::MOUNT_POINT.count();
                return Err(Errno::IO);
            }
            // A mapping must reach any size that is reported. That now depends on the inode's lock, and if
            // this request holds it, as that of chown(2) does, only an error lets the other nodes go on.
            Err(Stuck::Unreachable) if goal == Goal::Reportable(values.size) && is_mapped(state, node) => {
                if state.inodes.reach_within(node, Goal::Mappable(values.size), CORRECTION_WAIT_MAX).is_err()
                {
                    expiry::MOUNT_POINT.count();
                    return Err(Errno::IO);
                }
            }
            Err(Stuck::Unreachable) => preparation = Preparation::Impossible,
        }
    }
    Ok(preparation)
}

fn is_mapped(state: &MountState, node: INodeNo) -> bool {
    state.inodes.table.with(node, |record| record.belief.is_mapped()) == Some(true)
}

fn send_attr(
    state: &MountState,
    node: INodeNo,
    attr: &Attr,
    preparation: Preparation,
    reply: Reply<ReplyAttr>,
) {
    let may_cache = offer_attr(state, node, attr, preparation) == Verdict::Send
        // A fenced file has several inodes in the kernel, and a recall reaches only the first.
        && current_node_id(attr.inode, &state.files).0 == attr.inode
        // The fast path changes `st_blocks` and `mtime` without the kernel noticing.
        && !state.fast_path.is_used_for(attr.inode)
        // The truncation of a mapped file passes through a false size, and a cached stat(2) takes no lock.
        && !is_mapped(state, node);
    let timeout = if may_cache { state.cache.attribute_timeout(attr) } else { Duration::ZERO };
    reply.finish().attr(&timeout, &file_attr(attr, &state.files));
}

/// Finds the attributes that `query` asks for. Uses a pool thread only if the asynchronous query fails.
fn query(
    state: &Arc<MountState>,
    query: Query,
    done: impl FnOnce(&Arc<MountState>, Result<Attr, Errno>) + Send + 'static,
) {
    let services = match state.incarnations.current() {
        Ok(services) => services,
        Err(errno) => return done(state, Err(errno)),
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
