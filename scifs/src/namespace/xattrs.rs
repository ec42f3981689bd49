//! Extended attributes. Most are stored verbatim; those that start with `user.scifs.` expose properties of a
//! regular file. A directory stores the consistency model and the number of replicas, and new entries inherit
//! them.

use super::attr::{Consistency, Inode, Time};
use super::command::{CommandResult, XattrMode};
use super::error::FsError;
use super::inode::{InodeData, xattr_weight};
use super::limits::{REPLICAS_MAX, XATTRS_BYTES_MAX};
use super::state::Namespace;

pub const XATTR_ADDRESS: &[u8] = b"user.scifs.address";
pub const XATTR_CONSISTENCY: &[u8] = b"user.scifs.consistency";
pub const XATTR_REPLICAS: &[u8] = b"user.scifs.replicas";
const PROPERTY_PREFIX: &[u8] = b"user.scifs.";

/// Formats an address as the value of `user.scifs.address`.
pub fn address_text(address: u64) -> String {
    format!("{address:#x}")
}

/// Parses a decimal or `0x`-prefixed hexadecimal address.
pub fn parse_address(text: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(text).ok()?.trim();
    match text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
        Some(hex) if !hex.starts_with('+') => u64::from_str_radix(hex, 16).ok(),
        Some(_) => None,
        None if text.starts_with('+') => None,
        None => text.parse().ok(),
    }
}

/// Parses the value of `user.scifs.replicas`.
pub fn parse_replicas(text: &[u8]) -> Option<u8> {
    std::str::from_utf8(text).ok()?.parse().ok().filter(|replicas| (1..=REPLICAS_MAX).contains(replicas))
}

impl Namespace {
    pub(super) fn set_xattr(
        &mut self,
        inode: Inode,
        name: &[u8],
        value: &[u8],
        mode: XattrMode,
        now: Time,
    ) -> Result<CommandResult, FsError> {
        let node = self.node(inode)?;
        check_namespace(name)?;
        if is_inherited(node, name) && name == XATTR_REPLICAS {
            parse_replicas(value).ok_or(FsError::BadReplicas)?;
        } else if is_inherited(node, name) {
            Consistency::from_name(value).ok_or(FsError::BadConsistency)?;
        } else if name.starts_with(PROPERTY_PREFIX) {
            return self.set_property(inode, name, value, mode, now);
        }
        let before = node.xattrs.get(name).map(|old| xattr_weight(name, old));
        check_mode(before.is_some(), mode)?;
        let (before, after) = (before.unwrap_or(0), xattr_weight(name, value));
        if total_xattr_weight(node) - before + after > XATTRS_BYTES_MAX {
            return Err(FsError::XattrsFull);
        }
        self.check_budget(after.saturating_sub(before))?;
        self.maps += usize::from(node.xattrs.is_empty());
        self.weight = self.weight + after - before;
        let node = self.node_mut(inode)?;
        node.xattrs.insert(name.to_vec(), value.to_vec());
        node.ctime = now;
        Ok(CommandResult::Done)
    }

    pub(super) fn remove_xattr(
        &mut self,
        inode: Inode,
        name: &[u8],
        now: Time,
    ) -> Result<CommandResult, FsError> {
        let node = self.node_mut(inode)?;
        check_namespace(name)?;
        if name.starts_with(PROPERTY_PREFIX) && !is_inherited(node, name) {
            return Err(FsError::XattrFixed);
        }
        let value = node.xattrs.remove(name).ok_or(FsError::NoXattr)?;
        node.ctime = now;
        if node.xattrs.is_empty() {
            // An emptied B-tree keeps its root node.
            node.xattrs.clear();
            self.maps -= 1;
        }
        self.weight -= xattr_weight(name, &value);
        Ok(CommandResult::Done)
    }

    /// Sets a `user.scifs.*` property of a regular file.
    fn set_property(
        &mut self,
        inode: Inode,
        name: &[u8],
        value: &[u8],
        mode: XattrMode,
        now: Time,
    ) -> Result<CommandResult, FsError> {
        let file = self.node(inode)?.file()?;
        let (empty, old) = (file.size == 0, file.address);
        match name {
            XATTR_ADDRESS => {
                self.require_undelegated(inode)?;
                let address = parse_address(value).ok_or(FsError::BadAddress)?;
                check_mode(old.is_some(), mode)?;
                if !empty {
                    return Err(FsError::NotEmptyFile);
                }
                self.addresses.check(address, 0, old)?;
                if let Some(old) = old {
                    self.addresses.release(old);
                }
                self.addresses.claim(inode, address, 0)?;
                self.file_mut(inode)?.address = Some(address);
            }
            XATTR_CONSISTENCY => {
                let consistency = Consistency::from_name(value).ok_or(FsError::BadConsistency)?;
                check_mode(true, mode)?;
                self.file_mut(inode)?.consistency = consistency;
            }
            XATTR_REPLICAS => {
                let replicas = parse_replicas(value).ok_or(FsError::BadReplicas)?;
                check_mode(true, mode)?;
                self.set_wanted_replicas(inode, replicas);
            }
            _ => return Err(FsError::UnknownProperty),
        }
        self.node_mut(inode)?.ctime = now;
        Ok(CommandResult::Done)
    }

    /// Returns a file's address, assigning one if it has none.
    pub(super) fn assign_address(&mut self, inode: Inode) -> Result<CommandResult, FsError> {
        let file = self.node(inode)?.file()?;
        if let Some(address) = file.address {
            return Ok(CommandResult::Address(address));
        }
        let size = file.size;
        self.require_undelegated(inode)?;
        let address = self.addresses.allocate(inode, size)?;
        self.file_mut(inode)?.address = Some(address);
        Ok(CommandResult::Address(address))
    }
}

fn is_inherited(node: &InodeData, name: &[u8]) -> bool {
    node.is_directory() && matches!(name, XATTR_CONSISTENCY | XATTR_REPLICAS)
}

/// Gives a new file or directory the properties that its parent sets.
pub(super) fn inherit_properties(parent: &InodeData, node: &mut InodeData) {
    let stored = |name| parent.xattrs.get(name).map(Vec::as_slice);
    if let Ok(file) = node.file_mut() {
        file.consistency =
            stored(XATTR_CONSISTENCY).and_then(Consistency::from_name).unwrap_or(file.consistency);
        file.replicas = stored(XATTR_REPLICAS).and_then(parse_replicas).unwrap_or(file.replicas);
    } else if node.is_directory() {
        let inherited = |name: &'static [u8]| Some((name.to_vec(), stored(name)?.to_vec()));
        node.xattrs.extend([XATTR_CONSISTENCY, XATTR_REPLICAS].into_iter().filter_map(inherited));
    }
}

/// Rejects unsupported xattr namespaces. `system.` is excluded because storing ACLs would require enforcing
/// them.
pub(super) fn check_namespace(name: &[u8]) -> Result<(), FsError> {
    let supported = [&b"user."[..], b"trusted.", b"security."];
    if supported.iter().any(|prefix| name.starts_with(prefix)) {
        Ok(())
    } else {
        Err(FsError::XattrUnsupported)
    }
}

fn check_mode(exists: bool, mode: XattrMode) -> Result<(), FsError> {
    match (exists, mode) {
        (true, XattrMode::Create) => Err(FsError::XattrExists),
        (false, XattrMode::Replace) => Err(FsError::NoXattr),
        _ => Ok(()),
    }
}

fn total_xattr_weight(node: &InodeData) -> usize {
    node.xattrs.iter().map(|(name, value)| xattr_weight(name, value)).sum()
}
