//! Creation and removal of directory entries: create, link, unlink and rmdir.

use std::collections::BTreeMap;

use super::attr::{Inode, Time};
use super::command::{CommandResult, NewInode};
use super::directory::Directory;
use super::error::FsError;
use super::event::Event;
use super::inode::{Body, File, INODE_WEIGHT, InodeData, MODE_BITS, SET_GID, entry_weight};
use super::layout::Layout;
use super::limits::{FILE_BYTES_MAX, INODE_MAX, LINKS_MAX};
use super::state::Namespace;
use super::xattrs::inherit_properties;

/// The type, mode and owner of an inode to create.
pub(super) struct CreateArgs<'a> {
    pub(super) kind: &'a NewInode,
    pub(super) mode: u32,
    pub(super) uid: u32,
    pub(super) gid: u32,
}

impl Namespace {
    pub(super) fn create(
        &mut self,
        parent: Inode,
        name: &[u8],
        new: &CreateArgs<'_>,
        now: Time,
    ) -> Result<CommandResult, FsError> {
        if self.directory(parent)?.get(name).is_some() {
            return Err(FsError::Exists);
        }
        self.check_inode_limit()?;
        let extra = if let NewInode::SymLink { target } = new.kind { target.len() } else { 0 };
        self.check_budget(2 * INODE_WEIGHT + entry_weight(name) + extra)?;
        let inode = self.next_inode;
        if inode >= INODE_MAX {
            return Err(FsError::TooManyInodes);
        }
        // This may reserve an address range, so it must be the last step that can fail.
        let body = self.body(inode, parent, new.kind)?;
        let mut node = InodeData {
            mode: new.mode & MODE_BITS,
            uid: new.uid,
            gid: new.gid,
            links: 1,
            atime: now,
            mtime: now,
            ctime: now,
            mtime_set_at: now,
            birth: now,
            xattrs: BTreeMap::new(),
            body,
        };
        self.inherit(parent, &mut node);
        self.next_inode += 1;
        self.weight += entry_weight(name);
        if node.is_directory() {
            node.links = 2;
            self.change_links(parent, 1);
        }
        self.insert_inode(inode, node);
        self.edit(parent, now, |directory| directory.add(name, inode));
        if let NewInode::File { delegate, .. } = new.kind {
            self.grant_delegation(inode, *delegate);
        }
        self.attr(inode)
    }

    fn body(&mut self, inode: Inode, parent: Inode, kind: &NewInode) -> Result<Body, FsError> {
        Ok(match kind {
            NewInode::File { consistency, address, size, replicas, delegate: _ } => {
                if *size > FILE_BYTES_MAX {
                    return Err(FsError::FileTooLarge);
                }
                if let Some(address) = address {
                    self.addresses.claim(inode, *address, *size)?;
                }
                let (consistency, address, size, replicas) = (*consistency, *address, *size, *replicas);
                let layout = Layout::default();
                Body::File(File { size, consistency, address, layout, generation: 0, replicas, rollbacks: 0 })
            }
            NewInode::Directory => Body::Directory(Directory::new(parent)),
            NewInode::SymLink { target } => Body::SymLink(target.clone()),
            NewInode::Special { kind, device } => Body::Special { kind: *kind, device: *device },
        })
    }

    /// Applies the parent's properties and its setgid bit, with which a new inode gets the parent's
    /// group, and a new directory also the bit.
    fn inherit(&self, parent: Inode, node: &mut InodeData) {
        let Some(parent) = self.inodes.get(&parent) else { return };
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
    ) -> Result<CommandResult, FsError> {
        if self.directory(parent)?.get(name).is_some() {
            return Err(FsError::Exists);
        }
        let node = self.node(inode)?;
        match node.links {
            _ if node.is_directory() => return Err(FsError::LinkToDirectory),
            0 => return Err(FsError::NotFound),
            LINKS_MAX.. => return Err(FsError::TooManyLinks),
            _ => {}
        }
        self.check_budget(entry_weight(name))?;
        self.weight += entry_weight(name);
        let node = self.node_mut(inode)?;
        node.links += 1;
        node.ctime = now;
        self.edit(parent, now, |directory| directory.add(name, inode));
        self.attr(inode)
    }

    pub(super) fn unlink(&mut self, parent: Inode, name: &[u8], now: Time) -> Result<CommandResult, FsError> {
        let inode = self.directory(parent)?.get(name).ok_or(FsError::NotFound)?;
        if self.node(inode)?.is_directory() {
            return Err(FsError::IsDirectory);
        }
        self.remove_entry(parent, name, now);
        self.drop_link(inode, now)
    }

    pub(super) fn remove_directory(
        &mut self,
        parent: Inode,
        name: &[u8],
        now: Time,
    ) -> Result<CommandResult, FsError> {
        let inode = self.directory(parent)?.get(name).ok_or(FsError::NotFound)?;
        if !self.node(inode)?.directory()?.is_empty() {
            return Err(FsError::NotEmpty);
        }
        self.remove_entry(parent, name, now);
        self.change_links(parent, -1);
        self.drop_link(inode, now)
    }

    pub(super) fn remove_entry(&mut self, parent: Inode, name: &[u8], now: Time) {
        self.weight -= entry_weight(name);
        self.edit(parent, now, |directory| directory.remove(name));
    }

    /// Removes one link and returns the new attributes. An inode without links becomes an orphan.
    pub(super) fn drop_link(&mut self, inode: Inode, now: Time) -> Result<CommandResult, FsError> {
        let node = self.node_mut(inode)?;
        node.ctime = now;
        node.links = if node.is_directory() { 0 } else { node.links.saturating_sub(1) };
        let (orphan, attr) = (node.links == 0, node.attr(inode));
        if orphan {
            self.emit(Event::Orphaned { inode });
            let holders = self.members.clone();
            self.orphans.insert(inode, holders);
            self.delete_if_free(inode);
        }
        Ok(CommandResult::Attr(attr))
    }
}
