//! Decides what a user may list or open, as the kernel does under `default_permissions`.

use rustix::fs::Access;
use rustix::thread::CapabilitySet;

use crate::fuse::processes;
use crate::namespace::Attr;
use crate::user_map;

const READ: u32 = 0o4;
const SEARCH: u32 = 0o1;

/// The credentials of a process that has started a watch or is opening a file.
#[derive(Debug)]
pub(crate) struct Viewer {
    pub(super) uid: u32,
    groups: Vec<u32>,
    /// False for a process outside the daemon's PID namespace, of which only the primary group is known.
    knows_all_groups: bool,
    may_read_all: bool,
}

/// The permissions of an inode.
#[derive(Clone, Copy)]
pub(crate) struct Permissions {
    pub(super) mode: u32,
    pub(super) uid: u32,
    pub(super) gid: u32,
}

impl Viewer {
    /// Describes a thread that is waiting for a request.
    pub(crate) fn of_thread(thread: u32, uid: u32, gid: Option<u32>) -> Self {
        let capabilities = processes::capabilities(thread);
        let overrides = CapabilitySet::DAC_OVERRIDE | CapabilitySet::DAC_READ_SEARCH;
        Self {
            uid: user_map::uid(uid),
            groups: processes::groups(thread, gid).into_iter().map(user_map::gid).collect(),
            knows_all_groups: capabilities.is_some(),
            // Any user has all capabilities in a user namespace of their own, so only those of root count.
            may_read_all: uid == 0 && capabilities.is_none_or(|effective| effective.intersects(overrides)),
        }
    }

    pub(super) fn may_list(&self, directory: Permissions) -> bool {
        self.has(READ | SEARCH, directory)
    }

    pub(super) fn may_search(&self, directory: Permissions) -> bool {
        self.has(SEARCH, directory)
    }

    /// Checks the mode and the owner of a file. Whether root may write or execute it is left to the kernel.
    pub(crate) fn may_access(&self, file: &Attr, access: Access) -> bool {
        self.has(access.bits(), Permissions { mode: file.mode, uid: file.uid, gid: file.gid })
    }

    fn has(&self, wanted: u32, Permissions { mode, uid, gid }: Permissions) -> bool {
        let granted = if uid == self.uid {
            mode >> 6
        } else if self.groups.contains(&gid) {
            mode >> 3
        } else if self.knows_all_groups {
            mode
        } else {
            // A mode can deny a group what it grants to others.
            mode & (mode >> 3)
        };
        self.may_read_all || granted & wanted == wanted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_matching_class_counts() {
        let mut viewer = Viewer { uid: 5, groups: vec![7], knows_all_groups: true, may_read_all: false };
        for (mode, uid, gid, expected) in [
            (0o500, 5, 0, true),
            (0o077, 5, 7, false),
            (0o705, 0, 7, false),
            (0o705, 0, 0, true),
            (0o751, 0, 0, false),
        ] {
            assert_eq!(viewer.may_list(Permissions { mode, uid, gid }), expected, "{mode:o} {uid}:{gid}");
        }
        viewer.knows_all_groups = false;
        assert!(!viewer.may_list(Permissions { mode: 0o705, uid: 0, gid: 0 }));
    }
}
