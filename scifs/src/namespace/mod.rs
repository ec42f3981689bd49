//! The namespace: directories, inodes, sizes, layouts and addresses, as a replicated state machine.
//!
//! - [`Namespace`] is the pure state machine. A [`Command`] produces a result and [`Event`]s, and a [`Query`]
//!   reads the state. It uses no clock, randomness or I/O.
//! - `NamespaceClient` submits commands to the Raft log, and runs queries on the leader or on an up-to-date
//!   local replica.
//! - Each node's `Observer` receives the events of the local replica.
//!
//! The state is divided into tables with private fields: `Inodes`, `Addresses`, `Orphans`, `Delegations`,
//! `Declarations`, `Leases` and `ReplicaTable`. A command that spans several of them runs in a handler, which
//! borrows only the tables that it needs: `Tree` for directory entries, `Files` for sizes and addresses,
//! `ReplicaEditor` and `CutEditor`.
//!
//! A file's virtual address is either specified at creation or assigned on first use, and then stays fixed.
//! Files that are never mapped by address consume no address space. `WIRE.md` describes the encodings.

mod addresses;
mod attr;
mod barrier;
mod barrier_tracker;
mod budget;
mod change;
mod checkpoints;
mod client;
mod command;
pub mod cuts;
mod declarations;
mod delegations;
mod directory;
mod error;
mod event;
mod export;
mod fields;
mod files;
mod inode;
mod inodes;
mod layout;
mod leases;
pub mod limits;
mod lookup;
mod orphans;
mod query;
mod replica;
pub mod replicas;
mod snapshot;
mod state;
mod tree;
mod validate;
mod wire;
mod witnesses;
mod xattrs;

pub use attr::{Attr, Consistency, FileInfo, Inode, Kind, Permissions, ROOT, Rollback, Time, pages};
pub use barrier::RemoteUse;
pub use change::{Change, ChangeKind, Component, InodePath, Paths};
pub use checkpoints::Checkpoints;
pub use client::NamespaceClient;
pub use command::{
    Applied, AttrChanges, Command, CommandResult, NewInode, RenameMode, Special, WriteReport, XattrMode,
};
pub use declarations::{Declaration, FileSet};
pub use error::{FsError, NamespaceError};
pub use event::{Event, EventStatus, LeaseHolder, Observer, Resizer};
pub use export::{ExportedBody, ExportedInode};
pub use layout::{Layout, Piece};
pub use leases::{Fact, LeaseUpdate, OwnLeases};
pub use query::{Entry, Query, QueryResult, Totals};
pub use state::{ApplyResult, Namespace, RootAttrs};
pub use witnesses::FilePage;
pub use xattrs::{
    XATTR_ADDRESS, XATTR_CONSISTENCY, XATTR_INOTIFY, XATTR_REPLICAS, XATTR_ROLLBACK, XATTR_TORN,
    address_text, parse_address,
};

#[cfg(test)]
mod tests;
