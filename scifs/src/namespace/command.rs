//! Commands that modify the namespace. Every member applies each command once, in log order.

use serde::{Deserialize, Serialize};

use super::attr::{Attr, Consistency, Inode, Rollback, Time};
use super::cuts::CutOp;
use super::declarations::Declaration;
use super::fields;
use super::leases::{LeaseUpdate, OwnLeases};
use super::limits::REPLICA_CHANGES_MAX;
use super::replicas::ReplicaChange;

/// The type and initial contents of a new inode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewInode {
    /// A regular file of `size` zero bytes. Without an `address`, one is assigned on first use. `delegate`
    /// requests the size delegation for a member. `consistency`, `replicas` and `rollback` apply unless the
    /// directory sets them.
    File {
        consistency: Consistency,
        address: Option<u64>,
        size: u64,
        delegate: Option<u32>,
        #[serde(deserialize_with = "fields::replicas")]
        replicas: u8,
        rollback: Rollback,
    },
    Directory,
    SymLink {
        #[serde(with = "fields::Target")]
        target: Vec<u8>,
    },
    Special {
        kind: Special,
        device: u32,
    },
}

impl NewInode {
    /// Returns the member that requests the size delegation of a new file.
    pub(super) fn delegate(&self) -> Option<u32> {
        match self {
            Self::File { delegate, .. } => *delegate,
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Special {
    Fifo,
    Socket,
    CharDevice,
    BlockDevice,
}

/// The attributes to set; `None` leaves one unchanged. `ctime` is always set to the command's `now`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttrChanges {
    pub mode: Option<u32>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    pub size: Option<u64>,
    pub atime: Option<Time>,
    pub mtime: Option<Time>,
    /// Clears setuid, and setgid if the file is group-executable, as a write does.
    pub drop_privileges: bool,
    /// Clears setgid even if the file is not group-executable, and even if `mode` has it.
    pub drop_setgid: bool,
}

/// How a rename treats an existing target, as in `renameat2`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RenameMode {
    #[default]
    Replace,
    NoReplace,
    Exchange,
}

/// Whether an extended attribute may or must already exist, as in `setxattr`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum XattrMode {
    #[default]
    Either,
    Create,
    Replace,
}

/// A namespace update. `now` is the proposer's time. The kernel has already checked permissions
/// (`default_permissions`), so the state machine checks only structural constraints.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Creates an inode and returns its `Attr`.
    Create {
        #[serde(deserialize_with = "fields::inode")]
        parent: Inode,
        #[serde(with = "fields::Name")]
        name: Vec<u8>,
        kind: NewInode,
        mode: u32,
        uid: u32,
        gid: u32,
        now: Time,
    },
    /// Creates a hard link and returns the inode's `Attr`.
    Link {
        #[serde(deserialize_with = "fields::inode")]
        inode: Inode,
        #[serde(deserialize_with = "fields::inode")]
        parent: Inode,
        #[serde(with = "fields::Name")]
        name: Vec<u8>,
        now: Time,
    },
    /// Removes a directory entry and returns its inode's `Attr`.
    Unlink {
        #[serde(deserialize_with = "fields::inode")]
        parent: Inode,
        #[serde(with = "fields::Name")]
        name: Vec<u8>,
        now: Time,
    },
    RmDir {
        #[serde(deserialize_with = "fields::inode")]
        parent: Inode,
        #[serde(with = "fields::Name")]
        name: Vec<u8>,
        now: Time,
    },
    /// Renames an entry and returns its inode's `Attr`.
    Rename {
        #[serde(deserialize_with = "fields::inode")]
        parent: Inode,
        #[serde(with = "fields::Name")]
        name: Vec<u8>,
        #[serde(deserialize_with = "fields::inode")]
        new_parent: Inode,
        #[serde(with = "fields::Name")]
        new_name: Vec<u8>,
        mode: RenameMode,
        now: Time,
    },
    /// Sets attributes and returns the new `Attr`.
    SetAttr {
        #[serde(deserialize_with = "fields::inode")]
        inode: Inode,
        changes: AttrChanges,
        now: Time,
    },
    /// Extends the file to at least `size` bytes and returns the new `Attr`. `delegate` requests the size
    /// delegation for a member.
    Grow {
        #[serde(deserialize_with = "fields::inode")]
        inode: Inode,
        size: u64,
        delegate: Option<u32>,
        now: Time,
    },
    /// Punches a hole, emits the new layout as an event and returns the new `Attr`.
    ///
    /// If `pages` is 0, covers all pages from `first_page` on that lie past EOF. This discards data from a
    /// write whose size extension did not take effect.
    Punch {
        #[serde(deserialize_with = "fields::inode")]
        inode: Inode,
        first_page: u32,
        pages: u32,
        now: Time,
    },
    /// Reports a member's write times, and the sizes of the files whose size delegation it holds.
    ReportWrites {
        member: u32,
        #[serde(with = "fields::WriteReports")]
        files: Vec<WriteReport>,
    },
    SetXattr {
        #[serde(deserialize_with = "fields::inode")]
        inode: Inode,
        #[serde(with = "fields::XattrName")]
        name: Vec<u8>,
        #[serde(with = "fields::XattrValue")]
        value: Vec<u8>,
        mode: XattrMode,
        now: Time,
    },
    RemoveXattr {
        #[serde(deserialize_with = "fields::inode")]
        inode: Inode,
        #[serde(with = "fields::XattrName")]
        name: Vec<u8>,
        now: Time,
    },
    /// Returns the file's `Address`, assigning one if necessary. It can change only while the file is empty.
    AssignAddress {
        #[serde(deserialize_with = "fields::inode")]
        inode: Inode,
    },
    /// Reports that a member no longer has these orphans open.
    ReleaseOrphans {
        member: u32,
        #[serde(serialize_with = "fields::InodeList::serialize", deserialize_with = "fields::inodes")]
        inodes: Vec<Inode>,
    },
    ChangeReplicas(#[serde(with = "fields::ReplicaChanges")] Vec<ReplicaChange>),
    /// Applies encoded commands in order until one fails, and returns `Batch`. Unlike other commands, it may
    /// thus take effect in part. [`Command::batch`] creates one.
    Batch(#[serde(with = "fields::BatchedCommands")] Vec<Vec<u8>>),
    /// Changes a file's cuts. The proposer reads the effect from its replica.
    Cut {
        #[serde(deserialize_with = "fields::inode")]
        inode: Inode,
        op: CutOp,
    },
    /// Records that an anchor has exchanged its reports in a coherence epoch, and so knows all extents.
    ConfirmAnchor {
        member: u32,
        epoch: u64,
    },
    /// Records that a node has `state=`, and why its latest checkpoint failed if it did.
    ReportCheckpoint {
        node: String,
        error: Option<String>,
    },
    /// Replaces the set of files that a client may have open.
    DeclareFiles {
        member: u32,
        declaration: Declaration,
    },
    /// Takes and returns cache leases. The member reads from its replica which ones it has got.
    UpdateLeases {
        member: u32,
        update: LeaseUpdate,
    },
    /// Applies an encoded command although its proposer has leases on what it changes.
    Despite {
        leases: OwnLeases,
        command: Vec<u8>,
    },
}

impl Command {
    /// Divides changes to the replica table into as many commands as they need.
    pub fn change_replicas(changes: &[ReplicaChange]) -> impl Iterator<Item = Self> {
        changes.chunks(REPLICA_CHANGES_MAX).map(<[_]>::to_vec).map(Self::ChangeReplicas)
    }

    /// Returns whether the command adds an inode, a name or an attribute to every member's replica.
    pub fn needs_room(&self) -> bool {
        matches!(self, Self::Create { .. } | Self::Link { .. } | Self::SetXattr { .. })
    }
}

/// A member's report of its writes to one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteReport {
    #[serde(deserialize_with = "fields::inode")]
    pub inode: Inode,
    /// The time of the last write. Ignored if `mtime` was set later.
    pub written: Option<Time>,
    /// The minimum size of the file. Ignored unless the member holds the size delegation.
    pub size: u64,
    /// The log index on which the report is based. A later truncate invalidates `size`.
    pub index: u64,
    /// Whether the member keeps the size delegation.
    pub keep_delegation: bool,
    /// A descriptor or mapping through which the file was written has been closed.
    pub is_closed: bool,
}

/// The result of a successful command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandResult {
    Done,
    Attr(Attr),
    Address(u64),
    /// The first `applied` commands have succeeded. The inodes that they created have consecutive numbers.
    Batch {
        applied: u32,
        first_inode: Inode,
    },
}

/// A command's result and its log index, which can be passed to `NamespaceClient::barrier`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Applied {
    pub index: u64,
    pub result: CommandResult,
}
