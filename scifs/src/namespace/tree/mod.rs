//! Creation and removal of directory entries: create, link, unlink, rmdir and rename.

mod rename;

use super::addresses::Addresses;
use super::attr::{Attr, Inode, Time};
use super::budget;
use super::command::NewInode;
use super::directory::Directory;
use super::error::FsError;
use super::event::Event;
use super::inode::{Body, File, INODE_WEIGHT, InodeData, SET_GID, entry_weight};
use super::inodes::Inodes;
use super::layout::Layout;
use super::limits::{FILE_BYTES_MAX, INODE_MAX, INODES_MAX, LINKS_MAX};
use super::orphans::Orphans;
use super::replicas::ReplicaTable;
use super::xattrs::inherit_properties;

/// Handles the commands that change directory entries.
pub(super) struct Tree<'a> {
    pub(super) inodes: &'a mut Inodes,
    pub(super) addresses: &'a mut Addresses,
    pub(super) events: &'a mut Vec<Event>,
    /// Read only for the limit on inodes.
    pub(super) orphans: &'a Orphans,
    /// Read only for the snapshot budget.
    pub(super) replicas: &'a ReplicaTable,
}

/// A name in a directory.
#[derive(Clone, Copy)]
pub(super) struct Name<'a> {
    pub(super) parent: Inode,
    pub(super) name: &'a [u8],
}

/// The result of a command that may have removed a link.
pub(super) struct Unlinked {
    /// The attributes of the inode that the command named.
    pub(super) attr: Attr,
    /// The inode that has lost its last link.
    pub(super) orphan: Option<Inode>,
}

/// The type, mode and owner of an inode to create.
pub(super) struct CreateArgs<'a> {
    pub(super) kind: &'a NewInode,
    pub(super) mode: u32,
    pub(super) uid: u32,
    pub(super) gid: u32,
}

impl Tree<'_> {
    pub(super) fn create(
        &mut self,
        parent: Inode,
        name: &[u8],
        new: &CreateArgs<'_>,
        now: Time,
    ) -> Result<Attr, FsError> {
        if self.inodes.directory(parent)?.get(name).is_some() {
            return Err(FsError::Exists);
        }
        // Orphans are not counted, because users can neither see nor delete them.
        if self.inodes.len() - self.orphans.len() >= INODES_MAX {
            return Err(FsError::TooManyInodes);
        }
        let extra = if let NewInode::SymLink { target } = new.kind { target.len() } else { 0 };
        budget::check(self.inodes, self.replicas, 2 * INODE_WEIGHT + entry_weight(name) + extra)?;
        let inode = self.inodes.next_number();
        if inode >= INODE_MAX {
            return Err(FsError::TooManyInodes);
        }
        // This may reserve an address range, so it must be the last step that can fail.
        let body = self.new_body(inode, parent, new.kind)?;
        let mut node = InodeData::new(body, new.mode, new.uid, new.gid, now);
        self.inherit(parent, &mut node);
        if node.is_directory() {
            self.inodes.change_links(parent, 1);
        }
        self.inodes.insert(inode, node);
        self.inodes.add_entry(parent, name, inode, now);
        self.inodes.attr(inode)
    }

    fn new_body(&mut self, inode: Inode, parent: Inode, kind: &NewInode) -> Result<Body, FsError> {
        Ok(match *kind {
            NewInode::File { consistency, address, size, replicas, rollback, delegate: _ } => {
                if size > FILE_BYTES_MAX {
                    return Err(FsError::FileTooLarge);
                }
                if let Some(address) = address {
                    self.addresses.claim(inode, address, size)?;
                }
                let layout = Layout::default();
                Body::File(File {
                    size,
                    consistency,
                    address,
                    layout,
                    generation: 0,
                    replicas,
                    rollbacks: 0,
                    rollback,
                    is_torn: false,
                    has_write_error: false,
                })
            }
            NewInode::Directory => Body::Directory(Directory::new(parent)),
            NewInode::SymLink { ref target } => Body::SymLink(target.clone()),
            NewInode::Special { kind, device } => Body::Special { kind, device },
        })
    }

    /// Applies the parent's properties and its setgid bit, with which a new inode gets the parent's
    /// group, and a new directory also the bit.
    fn inherit(&self, parent: Inode, node: &mut InodeData) {
        let Ok(parent) = self.inodes.get(parent) else { return };
        inherit_properties(parent, node);
        if parent.mode & SET_GID != 0 {
            node.gid = parent.gid;
            if node.is_directory() {
                node.mode |= SET_GID;
            }
        }
    }

    pub(super) fn link(
        &mut self,
        inode: Inode,
        parent: Inode,
        name: &[u8],
        now: Time,
    ) -> Result<Attr, FsError> {
        if self.inodes.directory(parent)?.get(name).is_some() {
            return Err(FsError::Exists);
        }
        let node = self.inodes.get(inode)?;
        if node.is_directory() {
            return Err(FsError::LinkToDirectory);
        }
        if node.links == 0 {
            return Err(FsError::NotFound);
        }
        if node.links >= LINKS_MAX {
            return Err(FsError::TooManyLinks);
        }
        budget::check(self.inodes, self.replicas, entry_weight(name))?;
        let node = self.inodes.get_mut(inode)?;
        node.links += 1;
        node.ctime = now;
        self.inodes.add_entry(parent, name, inode, now);
        self.inodes.attr(inode)
    }

    pub(super) fn unlink(&mut self, parent: Inode, name: &[u8], now: Time) -> Result<Unlinked, FsError> {
        let inode = self.inodes.lookup(parent, name)?;
        if self.inodes.get(inode)?.is_directory() {
            return Err(FsError::IsDirectory);
        }
        self.inodes.remove_entry(parent, name, now);
        self.drop_link(inode, now)
    }

    pub(super) fn remove_directory(
        &mut self,
        parent: Inode,
        name: &[u8],
        now: Time,
    ) -> Result<Unlinked, FsError> {
        let inode = self.inodes.lookup(parent, name)?;
        if !self.inodes.get(inode)?.directory()?.is_empty() {
            return Err(FsError::NotEmpty);
        }
        self.inodes.remove_entry(parent, name, now);
        self.inodes.change_links(parent, -1);
        self.drop_link(inode, now)
    }

    /// Updates an inode after the removal of one of its names.
    fn drop_link(&mut self, inode: Inode, now: Time) -> Result<Unlinked, FsError> {
        let node = self.inodes.get_mut(inode)?;
        node.ctime = now;
        node.links = if node.is_directory() { 0 } else { node.links.saturating_sub(1) };
        Ok(Unlinked { attr: node.attr(inode), orphan: (node.links == 0).then_some(inode) })
    }
}
