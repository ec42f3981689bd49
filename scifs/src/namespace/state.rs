//! The replicated state machine. Each command is fully validated before it modifies any state, so a failed
//! command has no effect.

use std::collections::{BTreeMap, BTreeSet};

use super::addresses::Addresses;
use super::attr::{Inode, ROOT, Time};
use super::command::{Command, CommandResult};
use super::delegations::Delegation;
use super::directory::Directory;
use super::error::FsError;
use super::event::Event;
use super::inode::{Body, File, InodeData, MODE_BITS};
use super::limits::{
    GENERATION_MAX, HEAP_BYTES_PER_WEIGHT, INODE_MAX, INODES_MAX, MAP_HEAP_BYTES, RECOVERY_GENERATION_GAP,
    RECOVERY_INODE_GAP, STATE_BYTES_MAX,
};
use super::replicas::ReplicaTable;

/// The attributes of a new cluster's root directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RootAttrs {
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
    pub now: Time,
}

/// The namespace state. Identical on all members that have applied the same log entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namespace {
    /// Boxed, because ascending inode numbers leave the nodes half empty.
    pub(super) inodes: BTreeMap<Inode, Box<InodeData>>,
    pub(super) next_inode: Inode,
    pub(super) addresses: Addresses,
    /// Unlinked inodes and the members that may still have them open.
    pub(super) orphans: BTreeMap<Inode, BTreeSet<u32>>,
    pub(super) members: BTreeSet<u32>,
    /// The files whose size is delegated to a member.
    pub(super) delegations: BTreeMap<Inode, Delegation>,
    pub(super) replicas: ReplicaTable,
    /// Log index of the last applied command.
    pub(super) applied: u64,
    /// The bytes charged to the snapshot budget, `STATE_BYTES_MAX`.
    pub(super) weight: usize,
    /// The sum of `InodeData::maps`.
    pub(super) maps: usize,
    events: Vec<Event>,
}

/// The result and events of one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplyResult {
    pub result: Result<CommandResult, FsError>,
    pub events: Vec<Event>,
}

impl Namespace {
    pub fn new(root_attrs: &RootAttrs) -> Self {
        let root = InodeData {
            mode: root_attrs.mode & MODE_BITS,
            uid: root_attrs.uid,
            gid: root_attrs.gid,
            links: 2,
            atime: root_attrs.now,
            mtime: root_attrs.now,
            ctime: root_attrs.now,
            mtime_set_at: root_attrs.now,
            birth: root_attrs.now,
            xattrs: BTreeMap::new(),
            body: Body::Directory(Directory::new(ROOT)),
        };
        let mut namespace = Self::empty(ROOT + 1);
        namespace.insert_inode(ROOT, root);
        namespace
    }

    /// Creates a namespace without a root, to be filled by the caller.
    pub(super) fn empty(next_inode: Inode) -> Self {
        Self {
            inodes: BTreeMap::new(),
            next_inode,
            addresses: Addresses::new(),
            orphans: BTreeMap::new(),
            members: BTreeSet::new(),
            delegations: BTreeMap::new(),
            replicas: ReplicaTable::default(),
            applied: 0,
            weight: 0,
            maps: 0,
            events: Vec::new(),
        }
    }

    /// Applies the command at log index `index`.
    pub fn apply(&mut self, index: u64, command: &Command) -> ApplyResult {
        self.applied = index;
        let result = command.check().and_then(|()| self.execute(command));
        ApplyResult { result, events: std::mem::take(&mut self.events) }
    }

    /// Skips a log entry that is not a valid namespace command.
    pub fn skip(&mut self, index: u64) {
        self.applied = index;
    }

    /// Skips the inode numbers and generations that commands lost in a forced recovery may have allocated.
    /// Survivors can hold pages under them, which must not appear in other files.
    pub(super) fn skip_identifiers(&mut self) {
        self.next_inode = INODE_MAX.min(self.next_inode + RECOVERY_INODE_GAP);
        for file in self.inodes.values_mut().filter_map(|node| node.file_mut().ok()) {
            file.generation = GENERATION_MAX.min(file.generation + RECOVERY_GENERATION_GAP);
        }
        // The lost commands may also have included write intents.
        self.inodes
            .keys()
            .copied()
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|inode| self.require_resync(inode));
    }

    /// Returns the log index of the last applied command.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Estimates the heap memory that the namespace occupies on each member.
    pub fn heap_bytes(&self) -> usize {
        (self.weight + self.replicas.weight()) * HEAP_BYTES_PER_WEIGHT + self.maps * MAP_HEAP_BYTES
    }

    pub(super) fn insert_inode(&mut self, inode: Inode, node: InodeData) {
        self.weight += node.weight();
        self.maps += node.maps();
        self.inodes.insert(inode, Box::new(node));
    }

    fn execute(&mut self, command: &Command) -> Result<CommandResult, FsError> {
        match command {
            Command::Create { parent, name, kind, mode, uid, gid, now } => {
                let new = super::tree::CreateArgs { kind, mode: *mode, uid: *uid, gid: *gid };
                self.create(*parent, name, &new, *now)
            }
            Command::Link { inode, parent, name, now } => self.link(*inode, *parent, name, *now),
            Command::Unlink { parent, name, now } => self.unlink(*parent, name, *now),
            Command::RmDir { parent, name, now } => self.remove_directory(*parent, name, *now),
            Command::Rename { parent, name, new_parent, new_name, mode, now } => {
                self.rename((*parent, name), (*new_parent, new_name), *mode, *now)
            }
            Command::SetAttr { inode, changes, now } => self.set_attr(*inode, changes, *now),
            Command::Grow { inode, size, delegate, now } => self.grow(*inode, *size, *delegate, *now),
            Command::Punch { inode, first_page, pages, now } => self.punch(*inode, *first_page, *pages, *now),
            Command::SetXattr { inode, name, value, mode, now } => {
                self.set_xattr(*inode, name, value, *mode, *now)
            }
            Command::RemoveXattr { inode, name, now } => self.remove_xattr(*inode, name, *now),
            Command::AssignAddress { inode } => self.assign_address(*inode),
            Command::ReleaseOrphans { member, inodes } => {
                self.release_orphans(*member, inodes);
                Ok(CommandResult::Done)
            }
            Command::ReportWrites { member, files } => {
                self.report_writes(*member, files);
                Ok(CommandResult::Done)
            }
            Command::ChangeReplicas(changes) => {
                changes.iter().for_each(|change| self.change_replicas(change));
                Ok(CommandResult::Done)
            }
        }
    }

    pub(super) fn emit(&mut self, event: Event) {
        self.events.push(event);
    }

    pub(super) fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    pub(super) fn node(&self, inode: Inode) -> Result<&InodeData, FsError> {
        self.inodes.get(&inode).map(Box::as_ref).ok_or(FsError::Stale)
    }

    pub(super) fn node_mut(&mut self, inode: Inode) -> Result<&mut InodeData, FsError> {
        self.inodes.get_mut(&inode).map(Box::as_mut).ok_or(FsError::Stale)
    }

    pub(super) fn file_mut(&mut self, inode: Inode) -> Result<&mut File, FsError> {
        self.node_mut(inode)?.file_mut()
    }

    pub(super) fn attr(&self, inode: Inode) -> Result<CommandResult, FsError> {
        Ok(CommandResult::Attr(self.node(inode)?.attr(inode)))
    }

    /// Returns a directory, or `NotFound` if it has been removed.
    pub(super) fn directory(&self, inode: Inode) -> Result<&Directory, FsError> {
        let node = self.node(inode)?;
        let directory = node.directory()?;
        if node.links == 0 { Err(FsError::NotFound) } else { Ok(directory) }
    }

    /// Modifies a directory's entries and updates its timestamps.
    pub(super) fn edit(&mut self, inode: Inode, now: Time, edit: impl FnOnce(&mut Directory)) {
        if let Some(node) = self.inodes.get_mut(&inode) {
            if let Body::Directory(directory) = &mut node.body {
                edit(directory);
            }
            node.mark_modified(now);
        }
    }

    pub(super) fn change_links(&mut self, inode: Inode, by: i32) {
        if let Some(node) = self.inodes.get_mut(&inode) {
            node.links = node.links.saturating_add_signed(by);
        }
    }

    /// Checks that `more` additional bytes fit in the snapshot budget.
    pub(super) fn check_budget(&self, more: usize) -> Result<(), FsError> {
        if (self.weight + self.replicas.weight()).saturating_add(more) > STATE_BYTES_MAX {
            Err(FsError::StateFull)
        } else {
            Ok(())
        }
    }

    pub(super) fn check_inode_limit(&self) -> Result<(), FsError> {
        // Orphans are not counted, because users can neither see nor delete them.
        let named = self.inodes.len() - self.orphans.len();
        if named >= INODES_MAX { Err(FsError::TooManyInodes) } else { Ok(()) }
    }
}
