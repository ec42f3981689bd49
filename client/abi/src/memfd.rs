//! Tells memfds apart. The inode number is not enough, because each daemon may have its own tmpfs for them.

use std::os::fd::AsFd;

use rustix::fs::{fstat, makedev};
use rustix::io::Errno;

/// The identity of the memfd that holds a file's pages on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct MemfdId {
    device: u64,
    inode: u64,
}

impl MemfdId {
    /// Identifies an open memfd.
    pub fn of(memfd: impl AsFd) -> Result<Self, Errno> {
        fstat(memfd).map(|stat| Self { device: stat.st_dev, inode: stat.st_ino })
    }

    /// Identifies the memfd in a line of `/proc/PID/maps`, such as
    /// `7f00000-7f10000 rw-s 00002000 00:01 1234 /memfd:scifs-7 (deleted)`. Returns `None` for other mappings.
    pub fn of_mapping(line: &str) -> Option<Self> {
        let mut fields = line.split_ascii_whitespace().skip(3);
        let (major, minor) = fields.next()?.split_once(':')?;
        let device = makedev(u32::from_str_radix(major, 16).ok()?, u32::from_str_radix(minor, 16).ok()?);
        let inode = fields.next()?.parse().ok()?;
        fields.next()?.starts_with("/memfd:scifs-").then_some(Self { device, inode })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memfds_of_two_daemons_differ_although_their_inode_numbers_are_equal() {
        let on = |device| MemfdId::of_mapping(&format!("0-1000 rw-s 0 {device} 3 /memfd:scifs-7 (deleted)"));
        assert_ne!(on("00:2a").unwrap(), on("00:12a").unwrap());
        assert_eq!(MemfdId::of_mapping("0-1000 rw-s 0 00:01 3 /memfd:other (deleted)"), None);
    }
}
