//! Snapshots of the whole namespace, for members that join or fall behind the log. See `WIRE.md`.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use scios::limits::MEMBERS_MAX;
use scios::rpc::codec::{DecodeError, Reader, Writer};
use serde::{Deserialize, Serialize};

use super::addresses::Addresses;
use super::attr::{Inode, ROOT, Time};
use super::checkpoints::Checkpoints;
use super::declarations::Declarations;
use super::delegations::{Delegations, is_delegable};
use super::inode::{Body, File, InodeData, MODE_BITS};
use super::inodes::Inodes;
use super::leases::Leases;
use super::limits::{FILE_BYTES_MAX, GENERATION_MAX, INODE_MAX, XATTR_NAME_BYTES_MAX, XATTR_VALUE_BYTES_MAX};
use super::orphans::Orphans;
use super::replicas::ReplicaTable;
use super::state::Namespace;
use super::witnesses::Witnesses;

/// Must be incremented whenever the format changes.
const VERSION: u8 = 8;

#[derive(Serialize, Deserialize)]
struct Header<'a> {
    applied: u64,
    next_inode: Inode,
    members: Cow<'a, BTreeSet<u32>>,
    orphans: Cow<'a, Orphans>,
    delegations: Cow<'a, Delegations>,
    replicas: Cow<'a, ReplicaTable>,
    /// The number of [`InodeRecord`]s that follow.
    inode_count: u64,
    revision: u64,
    witnesses: Cow<'a, Witnesses>,
    checkpoints: Cow<'a, Checkpoints>,
    declarations: Cow<'a, Declarations>,
    leases: Cow<'a, Leases>,
}

#[derive(Serialize, Deserialize)]
struct InodeRecord<'a> {
    inode: Inode,
    mode: u32,
    uid: u32,
    gid: u32,
    links: u32,
    ctime: Time,
    /// `mtime`, `atime`, `birth` and `mtime_set_at`. `None` means equal to `ctime`, the common case.
    other_times: [Option<Time>; 4],
    xattrs: Cow<'a, BTreeMap<Vec<u8>, Vec<u8>>>,
    body: Cow<'a, Body>,
}

impl Namespace {
    /// Serializes the namespace.
    pub fn snapshot(&self) -> Vec<u8> {
        let mut writer = Writer::new();
        writer.serialize(&VERSION);
        writer.serialize(&Header {
            applied: self.applied,
            next_inode: self.inodes.next_number(),
            members: Cow::Borrowed(&self.members),
            orphans: Cow::Borrowed(&self.orphans),
            delegations: Cow::Borrowed(&self.delegations),
            replicas: Cow::Borrowed(&self.replicas),
            inode_count: self.inodes.len() as u64,
            revision: self.revision,
            witnesses: Cow::Borrowed(&self.witnesses),
            checkpoints: Cow::Borrowed(&self.checkpoints),
            declarations: Cow::Borrowed(&self.declarations),
            leases: Cow::Borrowed(&self.leases),
        });
        for (inode, node) in self.inodes.iter() {
            writer.serialize(&InodeRecord::new(inode, node));
        }
        // Cannot fail: the state machine enforces the same length limits as the encoder.
        writer.finish().unwrap_or_default().to_vec()
    }

    /// Restores a namespace, rejecting any snapshot that violates the state machine's invariants.
    pub fn from_snapshot(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let version: u8 = reader.deserialize()?;
        if version != VERSION {
            return Err(invalid("namespace snapshot version", version));
        }
        let header: Header<'_> = reader.deserialize()?;
        header.check()?;
        let mut inodes = Inodes::new(header.next_inode);
        let mut addresses = Addresses::new();
        let mut previous = 0;
        for _ in 0..header.inode_count {
            let record: InodeRecord<'_> = reader.deserialize()?;
            let inode = record.inode;
            if inode <= previous || inode >= header.next_inode || !record.is_within_limits() {
                return Err(invalid("inode", inode));
            }
            previous = inode;
            if let Body::File(File { address: Some(address), size, .. }) = *record.body {
                addresses.claim(inode, address, size).map_err(|_| invalid("address", address))?;
            }
            inodes.insert(inode, record.into_data());
        }
        reader.end()?;
        let namespace = Self {
            inodes,
            addresses,
            orphans: header.orphans.into_owned(),
            delegations: header.delegations.into_owned(),
            replicas: header.replicas.into_owned(),
            members: header.members.into_owned(),
            applied: header.applied,
            revision: header.revision,
            witnesses: header.witnesses.into_owned(),
            checkpoints: header.checkpoints.into_owned(),
            declarations: header.declarations.into_owned(),
            leases: header.leases.into_owned(),
            events: Vec::new(),
            changes: Vec::new(),
        };
        namespace.check()?;
        Ok(namespace)
    }

    /// Checks the state machine's invariants: a valid tree, and tables that agree with it.
    fn check(&self) -> Result<(), DecodeError> {
        check_tree(&self.inodes, &self.orphans, &self.replicas.cuts.slot_owners())?;
        if !self.orphans.inodes().all(|inode| self.inodes.contains(inode)) {
            return Err(invalid("orphans", self.orphans.len() as u64));
        }
        if !self.delegations.inodes().all(|inode| is_delegable(&self.inodes, inode)) {
            return Err(invalid("delegations", self.delegations.inodes().count() as u64));
        }
        if !self.declarations.is_valid(&self.members) {
            return Err(invalid("declarations", self.members.len() as u64));
        }
        if !self.leases.is_valid(&self.members) {
            return Err(invalid("leases", self.members.len() as u64));
        }
        if !self.replicas().is_valid(&self.members) {
            return Err(invalid("replica table", self.replicas.weight() as u64));
        }
        Ok(())
    }
}

/// Checks that the directories form one tree, that the link counts are correct, and that exactly the inodes
/// without links are orphans or the slots of cuts.
fn check_tree(inodes: &Inodes, orphans: &Orphans, slots: &BTreeMap<Inode, Inode>) -> Result<(), DecodeError> {
    if !inodes.get(ROOT).is_ok_and(|root| root.is_directory()) {
        return Err(invalid("root", ROOT));
    }
    let mut link_counts: BTreeMap<Inode, u32> = BTreeMap::new();
    for (inode, node) in inodes.iter() {
        let Body::Directory(directory) = &node.body else { continue };
        let mut subdirectories = 0u32;
        for (_, _, entry) in directory.after(0) {
            let Ok(node) = inodes.get(entry) else { return Err(invalid("entry", entry)) };
            *link_counts.entry(entry).or_default() += 1;
            if let Body::Directory(child) = &node.body {
                subdirectories += 1;
                if child.parent != inode {
                    return Err(invalid("parent", child.parent));
                }
            }
        }
        let alive = node.links == subdirectories.saturating_add(2);
        if !alive && (node.links != 0 || !directory.is_empty()) {
            return Err(invalid("links", node.links));
        }
    }
    for (inode, node) in inodes.iter() {
        let count = link_counts.get(&inode).copied().unwrap_or(0);
        let expected = match (node.is_directory(), node.links) {
            (true, 0) => 0,
            (true, _) => u32::from(inode != ROOT),
            (false, links) => links,
        };
        if count != expected || (node.links == 0) != (orphans.contains(inode) || slots.contains_key(&inode)) {
            return Err(invalid("links", inode));
        }
    }
    let directories = inodes.iter().filter(|(_, node)| node.is_directory() && node.links > 0);
    if directories.count() != count_reachable(inodes) {
        return Err(invalid("tree", inodes.len() as u64));
    }
    Ok(())
}

/// Counts the directories reachable from the root, inclusive. Terminates because each has only one link.
fn count_reachable(inodes: &Inodes) -> usize {
    let mut open = vec![ROOT];
    let mut count = 0;
    while let Some(inode) = open.pop() {
        if let Ok(Body::Directory(directory)) = inodes.get(inode).map(|node| &node.body) {
            count += 1;
            open.extend(directory.after(0).map(|(_, _, entry)| entry));
        }
    }
    count
}

impl Header<'_> {
    fn check(&self) -> Result<(), DecodeError> {
        if self.next_inode > INODE_MAX {
            return Err(invalid("next inode", self.next_inode));
        }
        let member_count = self.members.len().max(self.orphans.most_holders());
        if member_count > MEMBERS_MAX {
            return Err(invalid("member count", member_count as u64));
        }
        Ok(())
    }
}

impl<'a> InodeRecord<'a> {
    fn new(inode: Inode, node: &'a InodeData) -> Self {
        let InodeData { mode, uid, gid, links, ctime, mtime, atime, birth, mtime_set_at, .. } = *node;
        let other_times = [mtime, atime, birth, mtime_set_at].map(|time| (time != ctime).then_some(time));
        let xattrs = Cow::Borrowed(&node.xattrs);
        let body = Cow::Borrowed(&node.body);
        Self { inode, mode, uid, gid, links, ctime, other_times, xattrs, body }
    }

    fn into_data(self) -> InodeData {
        let Self { mode, uid, gid, links, ctime, .. } = self;
        let [mtime, atime, birth, mtime_set_at] = self.other_times.map(|time| time.unwrap_or(ctime));
        let xattrs = self.xattrs.into_owned();
        let body = self.body.into_owned();
        InodeData { mode, uid, gid, links, atime, mtime, ctime, mtime_set_at, birth, xattrs, body }
    }

    /// Checks the limits that the field deserializers do not enforce.
    fn is_within_limits(&self) -> bool {
        let xattrs_fit = self
            .xattrs
            .iter()
            .all(|(name, value)| name.len() <= XATTR_NAME_BYTES_MAX && value.len() <= XATTR_VALUE_BYTES_MAX);
        let body_fits = match &*self.body {
            Body::File(file) => {
                file.size <= FILE_BYTES_MAX
                    && file.generation <= GENERATION_MAX
                    && file.layout.newest() <= file.generation
            }
            _ => true,
        };
        self.mode <= MODE_BITS && xattrs_fit && body_fits
    }
}

fn invalid(what: &'static str, value: impl Into<u64>) -> DecodeError {
    DecodeError::Invalid { what, value: value.into() }
}
