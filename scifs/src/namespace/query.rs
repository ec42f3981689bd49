//! Read-only namespace queries and their results.

use scios::rpc::codec::Bounded;
use serde::{Deserialize, Serialize};

use super::attr::{Attr, FileInfo, Inode, Kind};
use super::fields;
use super::limits::ENTRIES_MAX;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    Lookup {
        #[serde(deserialize_with = "fields::inode")]
        parent: Inode,
        #[serde(with = "fields::Name")]
        name: Vec<u8>,
    },
    GetAttr {
        #[serde(deserialize_with = "fields::inode")]
        inode: Inode,
    },
    /// Lists up to `max` entries, including "." and "..", after the cookie `after` (0 to start).
    ReadDir {
        #[serde(deserialize_with = "fields::inode")]
        inode: Inode,
        after: u64,
        max: u32,
    },
    ReadLink {
        #[serde(deserialize_with = "fields::inode")]
        inode: Inode,
    },
    GetXattr {
        #[serde(deserialize_with = "fields::inode")]
        inode: Inode,
        #[serde(with = "fields::XattrName")]
        name: Vec<u8>,
    },
    ListXattr {
        #[serde(deserialize_with = "fields::inode")]
        inode: Inode,
    },
    StatFs,
    /// Returns a regular file's attributes and layout.
    File {
        #[serde(deserialize_with = "fields::inode")]
        inode: Inode,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueryResult {
    /// The result of `Lookup` and `GetAttr`.
    Attr(Attr),
    /// May hold fewer entries than requested. Only an empty list marks the end of the directory.
    #[serde(with = "Bounded::<ENTRIES_MAX>")]
    Entries(Vec<Entry>),
    #[serde(with = "fields::Target")]
    Target(Vec<u8>),
    #[serde(with = "fields::XattrValue")]
    Value(Vec<u8>),
    #[serde(serialize_with = "fields::XattrList::serialize", deserialize_with = "fields::xattr_names")]
    XattrNames(Vec<Vec<u8>>),
    Totals(Totals),
    File(FileInfo),
}

/// A directory entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The position at which to resume after this entry. Remains valid when the directory changes.
    pub cookie: u64,
    #[serde(deserialize_with = "fields::inode")]
    pub inode: Inode,
    pub kind: Kind,
    #[serde(with = "fields::Name")]
    pub name: Vec<u8>,
}

/// Inode counts for `statfs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    pub inodes: u64,
    pub inodes_max: u64,
}
