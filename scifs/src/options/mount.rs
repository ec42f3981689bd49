//! Generic mount options, as opposed to node settings.

use crate::vm::FastPathUsers;

/// Which users may access the mount.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Access {
    #[default]
    Owner,
    /// Set by `allow_other`.
    AllUsers,
}

/// Options understood by mount(8) and fusermount3. If options conflict, the last one wins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountOptions {
    pub read_only: bool,
    pub dev: bool,
    pub suid: bool,
    pub exec: bool,
    pub atime: bool,
    pub access: Access,
    pub fast_path_users: Option<FastPathUsers>,
    pub auto_unmount: bool,
    pub fsname: Option<String>,
    /// Options that are accepted but have no effect here, such as `_netdev` and `x-systemd.automount`.
    pub ignored: Vec<String>,
}

impl Default for MountOptions {
    fn default() -> Self {
        Self {
            read_only: false,
            dev: false,
            suid: false,
            exec: true,
            atime: true,
            access: Access::Owner,
            fast_path_users: None,
            auto_unmount: false,
            fsname: None,
            ignored: Vec::new(),
        }
    }
}

impl MountOptions {
    /// Applies `defaults` as defined by mount(8), except for `dev` and `suid`.
    pub(super) fn defaults(&mut self) {
        self.read_only = false;
        self.exec = true;
    }

    /// Applies `nodev,nosuid`, which `owner` and `group` imply.
    pub(super) fn nodev_nosuid(&mut self) {
        self.dev = false;
        self.suid = false;
    }

    /// Applies `nodev,nosuid,noexec`, which `user` and `users` imply.
    pub(super) fn nodev_nosuid_noexec(&mut self) {
        self.nodev_nosuid();
        self.exec = false;
    }
}
