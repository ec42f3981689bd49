//! Generic mount options, as opposed to node settings.

/// Which users may access the mount.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Access {
    #[default]
    Owner,
    /// Set by `allow_other`.
    AllUsers,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UserIds {
    pub uid: u32,
    pub gid: u32,
}

impl UserIds {
    pub fn of_this_process() -> Self {
        Self { uid: rustix::process::getuid().as_raw(), gid: rustix::process::getgid().as_raw() }
    }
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
    /// The IDs that the mounting user has in the cluster, if they differ from the local ones.
    pub map_user: Option<UserIds>,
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
            map_user: None,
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

/// The users that may attach processes.
///
/// An attached process can hold its mmap lock or a memfd's inode lock indefinitely. The daemon needs both and
/// cannot wait for them with a timeout, so these users are trusted not to stall the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FastPathUsers {
    /// These users and the members of these groups, root and the daemon's own user.
    Listed {
        users: Vec<u32>,
        groups: Vec<u32>,
    },
    All,
}

/// The group that the package creates.
const DEFAULT_GROUP: &str = "scifs";

impl FastPathUsers {
    /// Returns the default of `fast_path_users=`. The administrator's group says nothing about whom another
    /// user trusts.
    pub fn by_default() -> Self {
        let mut groups = Vec::new();
        if rustix::process::getuid().is_root()
            && let Ok(Some(group)) = nix::unistd::Group::from_name(DEFAULT_GROUP)
        {
            groups.push(group.gid.as_raw());
        }
        Self::Listed { users: Vec::new(), groups }
    }

    /// Returns whether a user may attach. Calls `groups_of_user` only if the answer depends on it.
    pub fn admits(&self, uid: u32, groups_of_user: impl FnOnce() -> Vec<u32>) -> bool {
        let Self::Listed { users, groups } = self else { return true };
        if uid == 0 || users.contains(&uid) || uid == rustix::process::getuid().as_raw() {
            return true;
        }
        !groups.is_empty() && groups_of_user().iter().any(|group| groups.contains(group))
    }
}
