//! Serde adapters that validate individual fields during decoding.

use scios::rpc::codec::Bounded;
use serde::de::Error;
use serde::{Deserialize, Deserializer};

use super::limits::{
    BATCH_COMMANDS_MAX, FACTS_MAX, INODE_MAX, NAME_BYTES_MAX, RELEASE_ORPHANS_MAX, REPLICA_CHANGES_MAX,
    REPLICAS_MAX, TARGET_BYTES_MAX, WRITE_REPORTS_MAX, XATTR_NAME_BYTES_MAX, XATTR_VALUE_BYTES_MAX,
    XATTRS_BYTES_MAX,
};

pub(super) type Name = Bounded<NAME_BYTES_MAX>;
pub(super) type Target = Bounded<TARGET_BYTES_MAX>;
pub(super) type XattrName = Bounded<XATTR_NAME_BYTES_MAX>;
pub(super) type XattrValue = Bounded<XATTR_VALUE_BYTES_MAX>;
pub(super) type InodeList = Bounded<RELEASE_ORPHANS_MAX>;
pub(super) type WriteReports = Bounded<WRITE_REPORTS_MAX>;
pub(super) type ReplicaChanges = Bounded<REPLICA_CHANGES_MAX>;
pub(super) type BatchedCommands = Bounded<BATCH_COMMANDS_MAX>;
pub(super) type Facts = Bounded<FACTS_MAX>;
pub(super) type XattrList = Bounded<XATTRS_BYTES_MAX>;

pub(super) fn inode<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    require(u64::deserialize(from)?, is_inode)
}

pub(super) fn inodes<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u64>, D::Error> {
    require(InodeList::deserialize(from)?, |inodes: &Vec<u64>| inodes.iter().all(is_inode))
}

pub(super) fn replicas<'de, D: Deserializer<'de>>(from: D) -> Result<u8, D::Error> {
    require(u8::deserialize(from)?, |replicas| (1..=REPLICAS_MAX).contains(replicas))
}

pub(super) fn nanos<'de, D: Deserializer<'de>>(from: D) -> Result<u32, D::Error> {
    require(u32::deserialize(from)?, |nanos| *nanos < 1_000_000_000)
}

pub(super) fn xattr_names<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Vec<u8>>, D::Error> {
    let names: Vec<Vec<u8>> = XattrList::deserialize(from)?;
    require(names, |names| names.iter().all(|name| name.len() <= XATTR_NAME_BYTES_MAX))
}

/// Returns `value` if it is valid, and a decoding error otherwise.
pub(super) fn require<T, E: Error>(value: T, is_valid: impl FnOnce(&T) -> bool) -> Result<T, E> {
    if is_valid(&value) { Ok(value) } else { Err(E::custom("invalid field value")) }
}

fn is_inode(inode: &u64) -> bool {
    (1..INODE_MAX).contains(inode)
}
