//! Reading and writing: by read(2) and write(2), which go past the page cache, and by the page cache for mappings.

use std::sync::Arc;

use rustix::io::Errno;
use scios::limits::PAGE_BYTES;

use super::Inner;
use super::answer::errno;
use super::convert;
use super::extending;
use super::handles::Handle;
use super::lanes::Lane;
use super::present::{Present, fault};
use crate::fuse::kernel::Reply;
use crate::namespace::limits::FILE_BYTES_MAX;
use crate::namespace::{Changes, Command, Found, Inode, Query};
use crate::pager::Runs;

pub(super) const O_APPEND: u32 = 0o2000;

/// Bits that a write by others than root takes from a file.
const PRIVILEGES: u32 = 0o6000;

/// The bytes of one write, where they go and who waits.
pub(super) struct Write {
    pub(super) handle: Arc<Handle>,
    pub(super) offset: u64,
    pub(super) data: Vec<u8>,
    /// Of the open file, at the moment of the write.
    pub(super) flags: u32,
    pub(super) kill_privileges: bool,
    pub(super) reply: Reply,
}

/// read(2). A reader that comes to what this node takes for the end asks whether it is still there.
pub(super) fn read(
    inner: &Arc<Inner>,
    present: Arc<Present>,
    handle: Arc<Handle>,
    (offset, bytes): (u64, u32),
    reply: Reply,
) {
    let within = move |size: u64| bytes.min(u32::try_from(size.saturating_sub(offset)).unwrap_or(u32::MAX));
    let size = handle.file.size();
    let is_author = || inner.authored.is_author(handle.inode) && present.cluster.may_act();
    if within(size) == bytes || is_author() {
        return read_known(&present, &handle, (offset, within(size)), reply);
    }
    inner.later(Lane::Ask, reply, move |_, reply| match ask_size(&present, &handle) {
        Ok(size) => read_known(&present, &handle, (offset, within(size)), reply),
        Err(errno) => reply.error(errno),
    });
}

/// The size as the leader knows it.
pub(super) fn ask_size(present: &Present, handle: &Handle) -> Result<u64, Errno> {
    Ok(present.look(handle.inode)?.1.attr.size)
}

fn read_known(present: &Present, handle: &Handle, (offset, bytes): (u64, u32), reply: Reply) {
    if bytes == 0 {
        return reply.data(&[]);
    }
    let pages = Arc::clone(&present.pages);
    present.pages.read(&handle.file, offset, bytes as usize, move |result| match result {
        Ok(data) => {
            reply.data(&data);
            pages.give_back(data);
        }
        Err(error) => reply.error(fault(error)),
    });
}

/// The page cache wants one page for a mapping, and holds that page's lock until it is answered.
pub(super) fn fill(
    inner: &Arc<Inner>,
    present: Arc<Present>,
    handle: Arc<Handle>,
    (offset, bytes): (u64, u32),
    reply: Reply,
) {
    if let Some(attaching) = inner.attaching.get() {
        attaching.kernel_fills(reply.began());
    }
    inner.cache.fill(&handle.file);
    // More than a page is a read-ahead. It would hold one page's lock while it waits for another's owner, who may be
    // waiting for the first; refused, the pages are asked for one by one when they are touched.
    let page = match u32::try_from(offset / PAGE_BYTES as u64) {
        Ok(page) if bytes as usize <= PAGE_BYTES => page,
        _ => return reply.error(Errno::AGAIN),
    };
    if offset < handle.file.size() {
        return fill_known(&present, &handle, page, reply);
    }
    inner.later(Lane::Ask, reply, move |_, reply| match ask_size(&present, &handle) {
        Ok(size) if offset < size => fill_known(&present, &handle, page, reply),
        // The process gets SIGBUS, as for every page behind the end.
        Ok(_) => reply.error(Errno::IO),
        Err(errno) => reply.error(errno),
    });
}

fn fill_known(present: &Present, handle: &Handle, page: u32, reply: Reply) {
    present.pages.map_read(&handle.file, page, reply.began(), move |result| match result {
        Ok(bytes) => reply.page(bytes),
        Err(error) => {
            tracing::warn!(%error, page, "a mapped page could not be had");
            reply.error(Errno::IO);
        }
    });
}

/// The kernel writes a dirty mapped page back. Never waits: somebody waits for this with locks held.
pub(super) fn write_back(
    inner: &Inner,
    present: &Present,
    handle: &Handle,
    offset: u64,
    data: &[u8],
    reply: Reply,
) {
    match present.pages.write_back(&handle.file, offset, data) {
        Ok(()) => {
            inner.written.mark(handle.inode);
            reply.written_back(data.len() as u32);
        }
        Err(error) => reply.error(fault(error)),
    }
}

/// write(2).
pub(super) fn write(inner: &Arc<Inner>, present: Arc<Present>, mut write: Write) {
    let room = FILE_BYTES_MAX.saturating_sub(write.offset);
    if room == 0 && !write.data.is_empty() {
        return write.reply.error(Errno::FBIG);
    }
    write.data.truncate(usize::try_from(room).unwrap_or(usize::MAX));
    let end = write.offset + write.data.len() as u64;
    let privileged = write.kill_privileges && is_privileged(&present, write.handle.inode);
    // Before the size is looked at.
    let runs = write.handle.file.runs(write.offset, write.data.len());
    if write.flags & O_APPEND == 0 && end <= write.handle.file.size() && !privileged {
        write_inside(inner, present, write, runs);
    } else {
        extending::write(inner, present, write);
    }
}

/// If some of it was cut off meanwhile and some not, the write is done once more, after the cut. Not otherwise: somebody may have
/// overwritten it since.
fn write_inside(inner: &Arc<Inner>, present: Arc<Present>, write: Write, runs: Runs) {
    let Write { handle, offset, data, flags, kill_privileges, reply } = write;
    inner.written.mark(handle.inode);
    let (bytes, inner) = (data.len() as u32, Arc::clone(inner));
    let (pages, file) = (Arc::clone(&present), Arc::clone(&handle.file));
    let end = offset + data.len() as u64;
    pages.pages.write_kept(&file, offset, data, move |result, data| match result {
        Ok(()) if end <= handle.file.size() && handle.file.runs(offset, data.len()) == runs => {
            reply.written(bytes);
        }
        Ok(()) => {
            let write = Write { handle, offset, data, flags, kill_privileges, reply };
            extending::write(&inner, present, write);
        }
        Err(error) => reply.error(fault(error)),
    });
}

/// Somebody on another node may have set the bits since the file was opened here.
pub(super) fn is_privileged(present: &Present, inode: Inode) -> bool {
    let found = present.names.local(&Query::GetAttr { inode });
    matches!(found, Ok(Found::Attr(attr)) if attr.mode & PRIVILEGES != 0)
}

/// A write by others than root takes the set-user-id bit and its like.
pub(super) fn keep_privileges(present: &Present, handle: &Handle, kill: bool) -> Result<(), Errno> {
    if kill && is_privileged(present, handle.inode) {
        let changes = Changes { drop_privileges: true, ..Changes::default() };
        let command = Command::SetAttr { inode: handle.inode, changes, now: convert::now() };
        present.names.run(&command).map_err(errno)?;
    }
    Ok(())
}
