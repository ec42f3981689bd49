//! The control file, through which processes issue ioctls that name a file by its key, hold claims and
//! participate in barriers.
//!
//! It is local to the node and independent of its incarnations: the namespace does not know it.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use fuser::{FileAttr, FileHandle, FileType, FopenFlags, INodeNo, ReplyEmpty, ReplyIoctl, ReplyOpen};
use nix::libc::{O_ACCMODE, O_RDONLY, O_SYNC};
use rustix::io::Errno;
use scifs_abi as abi;

use super::ioctl::Caller;
use super::{lazy, lock, messages};
use crate::fuse::convert::PAGE;
use crate::fuse::reply::Reply;
use crate::fuse::state::MountState;
use crate::namespace::Inode;
use crate::namespace::limits::INODE_MAX;
use crate::pager::FencingToken;
use crate::services::lock_id::claim_lock_id;
use crate::sync::locks::{Kind, LockRequest, LockSpace, Locks};
use crate::vm::process_of;

/// No file of the namespace has this number.
pub(crate) const INODE: INodeNo = INodeNo(INODE_MAX);
const _: () = assert!(INODE_MAX < 1 << abi::INODE_BITS);

pub(crate) const ATTR: FileAttr = FileAttr {
    ino: INODE,
    kind: FileType::RegularFile,
    size: 0,
    blocks: 0,
    atime: UNIX_EPOCH,
    mtime: UNIX_EPOCH,
    ctime: UNIX_EPOCH,
    crtime: UNIX_EPOCH,
    perm: 0o444,
    nlink: 1,
    uid: 0,
    gid: 0,
    rdev: 0,
    blksize: PAGE as u32,
    flags: 0,
};

/// Exclusive upper bound on the number of a claim.
const CLAIM_NUMBER_END: u64 = 1 << 62;

pub(crate) fn open(state: &MountState, flags: i32, reply: Reply<ReplyOpen>) {
    if flags & O_ACCMODE != O_RDONLY {
        return reply.error(Errno::PERM);
    }
    // Without DIRECT_IO, the kernel sends no READ for an empty file.
    let mut open_flags = FopenFlags::FOPEN_KEEP_CACHE;
    open_flags.set(FopenFlags::FOPEN_NOFLUSH, flags & O_SYNC != O_SYNC);
    reply.finish().opened(FileHandle(state.control_files.open()), open_flags);
}

/// Publishes lazy stores when a descriptor with O_SYNC is closed, which makes a process's exit wait for that.
pub(crate) fn flush(state: &Arc<MountState>, fh: u64, reply: Reply<ReplyEmpty>) {
    lazy::release_then(state, reply, move |state, reply| {
        // A forked child can keep the handle open after the maker of a promise has died.
        messages::send_gaps(state, state.promises.places(fh));
        reply.send(Ok(()));
    });
}

/// Publishes lazy stores, then releases the claims of a handle and breaks its barriers. Those of an earlier
/// incarnation have ended with it.
pub(crate) fn release(state: &Arc<MountState>, fh: u64) {
    state.watches.remove(fh);
    lazy::release_in_background(state, move |state| finish_release(state, fh));
}

fn finish_release(state: &MountState, fh: u64) {
    messages::release(state, fh);
    let claimed = state.control_files.remove(fh);
    let Ok(services) = state.incarnations.current() else { return };
    if let Ok(futexes) = services.futexes() {
        futexes.on_process_died(fh);
    }
    if let Ok(locks) = services.locks() {
        for inode in claimed {
            release_claims(locks, inode, fh);
        }
    }
}

/// Releases the claims on a deleted file, which would otherwise accumulate in long-running processes.
pub(crate) fn forget_claims(state: &MountState, locks: &Locks, inode: Inode) {
    for fh in state.control_files.forget(inode) {
        release_claims(locks, inode, fh);
    }
}

fn release_claims(locks: &Locks, inode: Inode, fh: u64) {
    locks.release_owner(claim_lock_id(inode), LockSpace::Posix, fh, || {});
}

/// Looks up the file that `key` names. Fails with ESTALE unless it is open or mapped on this node.
pub(super) fn keyed_file(state: &MountState, key: abi::FileKey) -> Result<FencingToken, Errno> {
    let file = state.files.get(key.inode);
    let raised = file.as_ref().map_or(0, |file| file.fences().raised());
    let fences = state.control_files.fences_before(key, raised).ok_or(Errno::ACCESS)?;
    let file = file.filter(|file| state.open_files.is_open(key.inode) && !file.is_deleted());
    Ok(FencingToken { file: file.ok_or(Errno::STALE)?, fences })
}

pub(super) fn claim(
    state: &Arc<MountState>,
    caller: Caller,
    fh: u64,
    claim: abi::Claim,
    reply: Reply<ReplyIoctl>,
) {
    let abi::Claim { key, number, operation, reserved } = claim;
    let kind = match (operation, reserved, number) {
        (abi::claim::SHARED, 0, ..CLAIM_NUMBER_END) => Some(Kind::Read),
        (abi::claim::EXCLUSIVE | abi::claim::TEST, 0, ..CLAIM_NUMBER_END) => Some(Kind::Write),
        _ => return reply.error(Errno::INVAL),
    };
    let token = match keyed_file(state, key) {
        Ok(token) => token,
        Err(errno) => return reply.error(errno),
    };
    let locks = match state.incarnations.current().and_then(|services| services.locks().cloned()) {
        Ok(locks) => locks,
        Err(errno) => return reply.error(errno),
    };
    let lock_id = claim_lock_id(key.inode);
    let space = LockSpace::Posix;
    // An exclusive claim stands for a process, which `scifs top` names when it holds a mutex.
    let pid = if operation == abi::claim::EXCLUSIVE { process_of(caller.thread).unwrap_or(0) } else { 0 };
    let request =
        LockRequest { space, owner: fh, pid, start: number, end: number, kind, wait: false, handle: fh };
    if operation == abi::claim::TEST {
        locks.test(lock_id, &request, reply.id(), |result| {
            reply.send(result.map(|holder| holder.is_some().into()))
        });
    } else {
        state.control_files.add_claim(fh, key.inode);
        lock::release_and_set(state, locks, lock_id, request, reply.guard(token), |result, reply| {
            reply.send(result.map(|()| 0))
        });
    }
}
