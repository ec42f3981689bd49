//! Conversions between the types and errors of the namespace, the pager and FUSE.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fuser::{FileAttr, FileType, INodeNo, TimeOrNow};
use scifs_abi::INODE_BITS;
use scios::limits::PAGE_BYTES;

use crate::namespace::{Attr, Inode, Kind, Time};
use crate::pager::FileTable;
use crate::user_map;

/// The page size, for arithmetic on file offsets.
pub(super) const PAGE: u64 = PAGE_BYTES as u64;

/// Reported as `st_blksize`. Python and other runtimes size their buffers by it; C stdio uses at most 8 KiB.
const PREFERRED_IO_BYTES: u32 = 128 << 10;

const NANOS_PER_SECOND: i128 = 1_000_000_000;

pub(super) fn time(time: TimeOrNow) -> Time {
    let time = match time {
        TimeOrNow::Now => SystemTime::now(),
        TimeOrNow::SpecificTime(time) => time,
    };
    let nanos = match time.duration_since(UNIX_EPOCH) {
        Ok(after) => after.as_nanos().cast_signed(),
        Err(before) => -before.duration().as_nanos().cast_signed(),
    };
    Time {
        seconds: nanos.div_euclid(NANOS_PER_SECOND) as i64,
        nanos: nanos.rem_euclid(NANOS_PER_SECOND) as u32,
    }
}

fn system_time(time: Time) -> SystemTime {
    let seconds = Duration::from_secs(time.seconds.unsigned_abs());
    let whole = if time.seconds < 0 { UNIX_EPOCH - seconds } else { UNIX_EPOCH + seconds };
    whole.checked_add(Duration::from_nanos(time.nanos.into())).unwrap_or(whole)
}

pub(super) fn file_type(kind: Kind) -> FileType {
    match kind {
        Kind::File => FileType::RegularFile,
        Kind::Directory => FileType::Directory,
        Kind::SymLink => FileType::Symlink,
        Kind::Fifo => FileType::NamedPipe,
        Kind::Socket => FileType::Socket,
        Kind::CharDevice => FileType::CharDevice,
        Kind::BlockDevice => FileType::BlockDevice,
    }
}

/// Returns the ID by which the kernel knows a file after a number of fences.
pub(super) fn node_id(inode: Inode, fences: u32) -> INodeNo {
    INodeNo(inode | u64::from(fences) << INODE_BITS)
}

/// Returns the node ID for new opens.
pub(super) fn current_node_id(inode: Inode, files: &FileTable) -> INodeNo {
    node_id(inode, files.get(inode).map_or(0, |file| file.fences().raised()))
}

pub(super) fn inode_of(node: INodeNo) -> Inode {
    node.0 % (1 << INODE_BITS)
}

/// Returns the attributes of a directory entry, in which `fuser` takes `ino` for the node ID. stat(2) reports
/// that of a later GETATTR.
pub(super) fn entry_attr(node: INodeNo, attr: &Attr, files: &FileTable) -> FileAttr {
    FileAttr { ino: node, ..file_attr(attr, files) }
}

/// The nanoseconds of `ctime` in attributes that have a [`Mark`](super::inodes::Mark), and in no others. The
/// count of blocks cannot say that, because Linux 7.3 does not take it from every reply to a SETATTR.
pub(super) const MARKED_NANOS: u32 = 999_999_999;

pub(super) fn marked_ctime(ctime: Time) -> SystemTime {
    system_time(Time { nanos: MARKED_NANOS, ..ctime })
}

pub(super) fn file_attr(attr: &Attr, files: &FileTable) -> FileAttr {
    FileAttr {
        ino: INodeNo(attr.inode),
        kind: file_type(attr.kind),
        size: attr.size,
        blocks: blocks(attr, files),
        atime: system_time(attr.atime),
        mtime: system_time(attr.mtime),
        ctime: system_time(Time { nanos: attr.ctime.nanos.min(MARKED_NANOS - 1), ..attr.ctime }),
        crtime: UNIX_EPOCH,
        perm: (attr.mode & 0o7777) as u16,
        nlink: attr.links,
        uid: user_map::uid(attr.uid),
        gid: user_map::gid(attr.gid),
        rdev: attr.device,
        blksize: PREFERRED_IO_BYTES,
        flags: 0,
    }
}

/// Computes `st_blocks` from the pages stored on this node. A value below the size makes copy tools look
/// for holes. It is never 0 for a non-empty file, which some tools would treat as one large hole.
/// It includes the pages that are reserved past EOF.
fn blocks(attr: &Attr, files: &FileTable) -> u64 {
    let total = attr.size.next_multiple_of(PAGE) / 512;
    if attr.kind != Kind::File {
        return total;
    }
    let stored = files.get(attr.inode).map_or(0, |file| file.frames().stored_pages());
    (stored * (PAGE / 512)).max(total.min(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_round_trip_over_the_full_range() {
        for seconds in [i64::MIN, -1, 0, 1, i64::MAX] {
            for nanos in [0, 1, 999_999_999] {
                let original = Time { seconds, nanos };
                assert_eq!(time(TimeOrNow::SpecificTime(system_time(original))), original);
            }
        }
    }
}
