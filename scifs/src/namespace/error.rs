//! Namespace errors and their errno values.

use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::attr::Inode;
use super::limits::{
    ADDRESS_END, ADDRESS_FIRST, ADDRESS_UNIT, FILE_BYTES_MAX, GENERATION_MAX, INODES_MAX, LINKS_MAX,
    NAME_BYTES_MAX, REPLICAS_MAX, STATE_BYTES_MAX, TARGET_BYTES_MAX, XATTR_NAME_BYTES_MAX,
    XATTR_VALUE_BYTES_MAX, XATTRS_BYTES_MAX,
};

/// A deterministic error from the state machine. The failed operation has changed nothing.
#[derive(Clone, Debug, Error, PartialEq, Eq, Serialize, Deserialize)]
pub enum FsError {
    #[error("no such file or directory")]
    NotFound,
    #[error("the inode no longer exists")]
    Stale,
    #[error("file exists")]
    Exists,
    #[error("not a directory")]
    NotDirectory,
    #[error("is a directory")]
    IsDirectory,
    #[error("directory not empty")]
    NotEmpty,
    #[error("invalid name: must not be empty, \".\" or \"..\", or contain '/' or NUL")]
    BadName,
    #[error("name exceeds {NAME_BYTES_MAX} bytes")]
    NameTooLong,
    #[error("symlink target exceeds {TARGET_BYTES_MAX} bytes")]
    TargetTooLong,
    #[error("cannot move a directory into itself")]
    IntoItself,
    #[error("operation not supported for this file type")]
    WrongKind,
    #[error("cannot hard-link a directory")]
    LinkToDirectory,
    #[error("limit of {LINKS_MAX} hard links reached")]
    TooManyLinks,
    #[error("limit of {INODES_MAX} inodes reached; delete some files")]
    TooManyInodes,
    #[error("metadata limit of {STATE_BYTES_MAX} bytes reached; delete some files")]
    StateFull,
    #[error("file size exceeds {FILE_BYTES_MAX} bytes")]
    FileTooLarge,
    #[error("the file was truncated or punched {GENERATION_MAX} times; replace it with a copy")]
    LayoutFull,
    #[error("no such extended attribute")]
    NoXattr,
    #[error("extended attribute exists")]
    XattrExists,
    #[error("unsupported extended attribute namespace")]
    XattrUnsupported,
    #[error("extended attribute name is empty or exceeds {XATTR_NAME_BYTES_MAX} bytes")]
    XattrName,
    #[error("extended attribute value exceeds {XATTR_VALUE_BYTES_MAX} bytes")]
    XattrTooLong,
    #[error("the file's extended attributes exceed {XATTRS_BYTES_MAX} bytes")]
    XattrsFull,
    #[error("this extended attribute cannot be removed")]
    XattrFixed,
    #[error(
        "unknown property; only user.scifs.address, .consistency, .replicas, .rollback and .torn can be set"
    )]
    UnknownProperty,
    #[error("consistency must be \"strict\" or \"lazy\"")]
    BadConsistency,
    #[error(
        "the address must be a multiple of {ADDRESS_UNIT:#x}, and the file must fit in \
 {ADDRESS_FIRST:#x}..{ADDRESS_END:#x}"
    )]
    BadAddress,
    #[error("this property can be changed only while the file is empty")]
    NotEmptyFile,
    #[error("address range overlaps inode {inode} at {address:#x}; choose another address")]
    Overlaps { address: u64, inode: Inode },
    #[error(
        "cannot grow the file: inode {inode} starts at {address:#x}; delete that file or recreate this \
 one at its full size"
    )]
    GrowthBlocked { address: u64, inode: Inode },
    #[error("cannot grow the file past address {ADDRESS_END:#x}; recreate it at its full size")]
    EndOfAddresses,
    #[error("no free address range is large enough; delete files or shrink this one")]
    NoAddress,
    #[error("the size of inode {inode} is delegated to member {holder}")]
    SizeDelegated { holder: u32, inode: Inode },
    #[error("malformed command; check that all nodes run the same version of scifs")]
    Malformed,
    #[error("the number of replicas must be 1 to {REPLICAS_MAX}")]
    BadReplicas,
    #[error("rollback must be \"pages\" or \"consistent\"")]
    BadRollback,
    #[error("the value must be 0 or 1")]
    BadFlag,
    #[error("the file is returning to its last cut; open it to wait for that")]
    RollingBack,
    #[error("a member caches what the command would change")]
    Leased,
}

impl FsError {
    pub fn errno(&self) -> Errno {
        match self {
            Self::NotFound => Errno::NOENT,
            Self::Stale => Errno::STALE,
            Self::Exists | Self::XattrExists => Errno::EXIST,
            Self::NotDirectory => Errno::NOTDIR,
            Self::IsDirectory => Errno::ISDIR,
            Self::NotEmpty => Errno::NOTEMPTY,
            Self::NameTooLong | Self::TargetTooLong => Errno::NAMETOOLONG,
            Self::BadName
            | Self::IntoItself
            | Self::WrongKind
            | Self::UnknownProperty
            | Self::BadConsistency
            | Self::BadReplicas
            | Self::BadRollback
            | Self::BadFlag
            | Self::BadAddress => Errno::INVAL,
            Self::LinkToDirectory | Self::XattrFixed => Errno::PERM,
            Self::TooManyLinks => Errno::MLINK,
            Self::TooManyInodes | Self::StateFull | Self::LayoutFull | Self::XattrsFull | Self::NoAddress => {
                Errno::NOSPC
            }
            Self::FileTooLarge | Self::GrowthBlocked { .. } | Self::EndOfAddresses => Errno::FBIG,
            Self::NoXattr => Errno::NODATA,
            Self::XattrUnsupported => Errno::OPNOTSUPP,
            Self::XattrName => Errno::RANGE,
            Self::XattrTooLong => Errno::TOOBIG,
            Self::NotEmptyFile | Self::RollingBack => Errno::BUSY,
            Self::Overlaps { .. } => Errno::ADDRINUSE,
            Self::SizeDelegated { .. } => Errno::AGAIN,
            Self::Malformed | Self::Leased => Errno::IO,
        }
    }
}

/// The failure of a namespace command or query.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum NamespaceError {
    #[error(transparent)]
    Fs(#[from] FsError),
    #[error("{operation}: this node is not a cluster member")]
    NotMember { operation: &'static str },
    #[error("{operation}: the cluster has no quorum: {detail}")]
    NoQuorum { operation: &'static str, detail: String },
    #[error(
        "{operation}: not committed within {waited_ms} ms: {error}; it may still take effect, so check \
 before retrying"
    )]
    NotCommitted { operation: &'static str, waited_ms: u64, error: String },
    #[error("{operation}: no reply within {waited_ms} ms: {error}")]
    Timeout { operation: &'static str, waited_ms: u64, error: String },
    #[error("{operation}: invalid reply: {error}; check that all nodes run the same version of scifs")]
    Protocol { operation: &'static str, error: String },
}

impl NamespaceError {
    /// Returns the errno to report to the calling process.
    pub fn errno(&self) -> Errno {
        match self {
            Self::Fs(error) => error.errno(),
            _ => Errno::IO,
        }
    }
}
