//! SETATTR with a size: truncate(2), ftruncate(2) and O_TRUNC.
//!
//! The kernel blocks writeback of the file until it has the reply, so nothing before the reply may wait for
//! the local page cache to be invalidated.

use std::sync::Arc;
use std::time::Duration;

use fuser::{INodeNo, ReplyAttr};
use rustix::io::Errno;
use scios::timer::poll_until;

use super::eof;
use super::resize::{AttemptError, AttemptResult, Resize, Resized};
use crate::fuse::convert::{PAGE, current_node_id, inode_of};
use crate::fuse::inodes::Goal;
use crate::fuse::reply::Reply;
use crate::fuse::state::{Growth, MountState, Pool};
use crate::namespace::{Attr, AttrChanges, Inode};
use crate::pager::File;
use crate::services::Services;
use crate::services::errno::namespace_errno;

/// Exceeds the duration of an invalidation that is not blocked.
const INVALIDATION_TIMEOUT: Duration = Duration::from_millis(20);
/// Exceeds the duration of a prefill that is not blocked, even on a busy machine.
const PREFILL_TIMEOUT: Duration = Duration::from_secs(2);
/// Exceeds the time that a page takes to arrive once a failed member has been expelled.
const RECOVERY_PAGE_TIMEOUT: Duration = Duration::from_secs(1);

const POLL_INTERVAL: Duration = Duration::from_micros(100);

/// The kernel's cached pages of a file after a truncation.
#[derive(PartialEq, Eq)]
enum KernelView {
    Current,
    /// The truncation has failed, or the kernel has missed an update meanwhile.
    Outdated,
}

struct Truncated {
    attr: Attr,
    /// The file has shrunk to the middle of a page, whose rest still has the old bytes.
    has_cut_page: bool,
}

pub(crate) fn truncate(
    state: &Arc<MountState>,
    node: INodeNo,
    changes: impl Fn() -> AttrChanges + Send + 'static,
    reply: Reply<ReplyAttr>,
) {
    let inode = inode_of(node);
    state.truncations.begin(inode);
    // A prefill could extend the file again, or wait for writeback, which the kernel has suspended.
    let pause = state.page_cache.prefills.pause(inode);
    let shared = Arc::clone(state);
    let request = reply.id();
    let size = changes().size.expect("a truncation has a size");
    let growth = Growth { inode, thread: reply.request().thread, size };
    let finish = move |state: &Arc<MountState>, result: Result<Attr, Errno>| {
        if !matches!(result, Err(Errno::INTR)) {
            state.unconfirmed_growths.remove(growth);
        }
        if complete(state, node, result, reply) == KernelView::Outdated {
            // This may wait for the reply to the file's next truncation, which needs the present pool.
            state.defer(Pool::Invalidate, move |state| {
                state.page_cache.invalidate_file(inode);
                drop(pause);
            });
        }
    };
    let resize = Resize::new(
        inode,
        request,
        move |state, services, timeout| attempt(state, services, growth, changes(), timeout),
        move |_, result| match result {
            Ok(Truncated { attr, has_cut_page: true }) => {
                zero_cut_page(&shared, attr, request, move |state| finish(state, Ok(attr)));
            }
            _ => finish(&shared, result.map(|truncated| truncated.attr)),
        },
    );
    // This check also stops new inline invalidations of the file, so it comes as early as possible.
    let Some(file) = state.files.get(inode).filter(|file| !file.kernel().prepare_resize()) else {
        return submit(state, resize);
    };
    state.defer(Pool::Resized, move |state| match wait_for_inline_invalidations(state, &file) {
        Ok(()) => submit(state, resize),
        Err(errno) => resize.finish(state, Err(errno)),
    });
}

/// Waits for invalidations that started on a receive thread or FUSE worker before the truncation arrived.
///
/// Such a thread may be blocked until the reply, while the truncation needs it to make progress. EINTR breaks
/// the cycle. It occurs at most once per file, since later invalidations use a dedicated thread. A prefill is
/// blocked only if a process has overtaken it and dirtied one of its pages.
fn wait_for_inline_invalidations(state: &MountState, file: &File) -> Result<(), Errno> {
    let prefills = &state.page_cache.prefills;
    if poll_until(POLL_INTERVAL, PREFILL_TIMEOUT, || !prefills.is_running(file.inode()))
        && poll_until(POLL_INTERVAL, INVALIDATION_TIMEOUT, || file.kernel().prepare_resize())
    {
        Ok(())
    } else {
        Err(Errno::INTR)
    }
}

fn submit<T: Send + 'static>(state: &Arc<MountState>, resize: Resize<T>) {
    match state.incarnations.current() {
        Ok(services) => resize.submit(state, services),
        Err(errno) => resize.fail(state, errno),
    }
}

fn attempt(
    state: &MountState,
    services: &Services,
    growth: Growth,
    changes: AttrChanges,
    timeout: Duration,
) -> AttemptResult<Truncated> {
    let Growth { inode, size: new, .. } = growth;
    let (file, info) = eof::refresh_for_extension(services, inode, |eof| eof..new)?;
    let old = info.attr.size;
    if new < old && state.unconfirmed_growths.contains(growth) {
        tracing::warn!(
            inode,
            "refused to repeat an interrupted truncation, which would cut off what has been added since; check \
             the size of the file, and truncate it again if that is intended"
        );
        return Err(Errno::IO.into());
    }
    if new > old {
        zero_tail(state, services, &file, old, timeout)?;
        eof::reset_lost_pages(services, &file, old)?;
    }
    // The command sets the modification time, superseding that of earlier writes.
    state.mtimes.forget(inode);
    let (attr, index) = services.metadata.set_attr(inode, changes)?;
    if new > old {
        state.unconfirmed_growths.insert(growth);
    }
    services.metadata.refresh_local(inode)?;
    let has_cut_page = new < old && !new.is_multiple_of(PAGE);
    // A truncation that shrinks or empties the file promises no new bytes. One that keeps the size does,
    // because it may repeat one that has failed.
    let refuses_short_mappings = new >= old && new > 0;
    Ok(Resized { value: Truncated { attr, has_cut_page }, index: Some(index), refuses_short_mappings })
}

/// Zeroes the daemon's frame from `eof` on. The page cannot be revoked from the local page cache now.
fn zero_tail(
    state: &MountState,
    services: &Services,
    file: &Arc<File>,
    eof: u64,
    timeout: Duration,
) -> Result<(), AttemptError> {
    eof::zero_tail(eof, timeout, |done| services.pager.io().truncate_tail(file, eof, done))?;
    state
        .inodes
        .table
        .with(current_node_id(file.inode(), &state.files), |record| record.belief.on_tail_zeroed(eof));
    Ok(())
}

/// Hides the bytes that a truncation has cut off its last page from mappings, and then calls `done`.
///
/// Every node must know the new size already. Otherwise its readers would take the zeros for data, and a
/// truncation that fails would have destroyed data. Waiting for the nodes has released the resize lock.
fn zero_cut_page(
    state: &Arc<MountState>,
    truncated: Attr,
    request: u64,
    done: impl FnOnce(&Arc<MountState>) + Send + 'static,
) {
    let inode = truncated.inode;
    let attempt = move |state: &MountState, services: &Services, timeout| {
        let (file, info) = eof::refresh_for_extension(services, inode, |eof| eof..eof)?;
        // Not every node may know a smaller size yet, and its own truncation zeroes the page. What an expelled
        // member has appended meanwhile may yet become part of the file.
        if info.attr.size >= truncated.size && !info.has_suspended_delegation {
            zero_or_defer(services, inode, timeout, |timeout| {
                zero_tail(state, services, &file, info.attr.size, timeout)
            })?;
        }
        Ok(Resized { value: (), index: None, refuses_short_mappings: false })
    };
    let shared = Arc::clone(state);
    let complete = move |_: &MountState, result: Result<(), Errno>| {
        if let Err(errno) = result {
            // The truncation has taken effect, and the next extension zeroes these bytes anyway.
            tracing::warn!(inode, %errno, "cannot zero the rest of a truncated file's last page");
        }
        shared.defer(Pool::Resized, done);
    };
    submit(state, Resize::new(inode, request, attempt, complete));
}

/// Zeroes the rest of the last page of a file that shrinks. If another node's truncation may be holding that
/// page, leaves it to the next extension. Waits for a failed member, since mappings would show old bytes.
fn zero_or_defer(
    services: &Services,
    inode: Inode,
    mut timeout: Duration,
    zero: impl Fn(Duration) -> Result<(), AttemptError>,
) -> Result<(), AttemptError> {
    let mut is_first_attempt = true;
    loop {
        let epoch = services.cluster.view().epoch;
        match zero(timeout) {
            Err(AttemptError::Stalled(_)) => {}
            result => return result,
        }
        // These return once every member has replied or has been expelled. A client may have the page in its
        // cache although it has closed the file.
        services.namespace.barrier(0).map_err(namespace_errno)?;
        services.namespace.wait_for_clients().map_err(namespace_errno)?;
        if services.cluster.view().epoch != epoch {
            timeout = timeout.max(RECOVERY_PAGE_TIMEOUT);
        } else if !is_first_attempt {
            tracing::debug!(inode, "deferred zeroing the last page until the file is extended");
            return Ok(());
        }
        is_first_attempt = false;
    }
}

fn complete(
    state: &MountState,
    node: INodeNo,
    result: Result<Attr, Errno>,
    reply: Reply<ReplyAttr>,
) -> KernelView {
    let inode = inode_of(node);
    if result.is_ok()
        && let Some(file) = state.files.get(inode)
    {
        state.fast_path.on_resize(inode, file.size());
    }
    let result = result.and_then(|attr| state.inodes.force(node, reply.request(), Goal::Truncatable, attr));
    let has_missed_update = state.truncations.end(inode);
    reply.send(result);
    if has_missed_update || result.is_err() { KernelView::Outdated } else { KernelView::Current }
}
