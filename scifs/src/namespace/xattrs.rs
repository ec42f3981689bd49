//! Extended attributes. Most are stored verbatim; those that start with `user.scifs.` expose properties of a
//! regular file. A directory stores the consistency model, the number of replicas and the kind of rollback,
//! and new entries inherit them.

use scifs_control::files::parse_replicas;

use super::attr::{Consistency, Rollback};
use super::command::XattrMode;
use super::error::FsError;
use super::inode::{Body, InodeData, xattr_weight};
use super::limits::XATTRS_BYTES_MAX;

pub const XATTR_ADDRESS: &[u8] = b"user.scifs.address";
pub const XATTR_CONSISTENCY: &[u8] = b"user.scifs.consistency";
/// This attribute has no effect. A directory can still store it, because old images and archives have it.
pub const XATTR_INOTIFY: &[u8] = b"user.scifs.inotify";
pub const XATTR_REPLICAS: &[u8] = b"user.scifs.replicas";
pub const XATTR_ROLLBACK: &[u8] = b"user.scifs.rollback";
pub const XATTR_TORN: &[u8] = b"user.scifs.torn";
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

/// A new value for a property of a regular file.
pub(super) enum Property {
    /// Not parsed here, because the size delegation is recalled before the value is checked.
    Address,
    Consistency(Consistency),
    Replicas(u8),
    Rollback(Rollback),
    Torn(bool),
}

impl Property {
    pub(super) fn parse(name: &[u8], value: &[u8], mode: XattrMode) -> Result<Self, FsError> {
        let property = match name {
            XATTR_ADDRESS => return Ok(Self::Address),
            XATTR_CONSISTENCY => {
                Self::Consistency(Consistency::from_name(value).ok_or(FsError::BadConsistency)?)
            }
            XATTR_REPLICAS => Self::Replicas(parse_replicas(value).ok_or(FsError::BadReplicas)?),
            XATTR_ROLLBACK => Self::Rollback(Rollback::from_name(value).ok_or(FsError::BadRollback)?),
            XATTR_TORN if matches!(value, b"0" | b"1") => Self::Torn(value == b"1"),
            XATTR_TORN => return Err(FsError::BadFlag),
            _ => return Err(FsError::UnknownProperty),
        };
        // Every file has these properties.
        check_mode(true, mode)?;
        Ok(property)
    }
}

/// Returns the value of a stored attribute or of a property.
pub(super) fn get(node: &InodeData, name: &[u8]) -> Result<Vec<u8>, FsError> {
    check_namespace(name)?;
    match (name, &node.body) {
        (XATTR_ADDRESS, Body::File(file)) => {
            let address = file.address.ok_or(FsError::NoXattr)?;
            Ok(address_text(address).into_bytes())
        }
        (XATTR_CONSISTENCY, Body::File(file)) => Ok(file.consistency.name().into()),
        (XATTR_REPLICAS, Body::File(file)) => Ok(file.replicas.to_string().into()),
        (XATTR_ROLLBACK, Body::File(file)) => Ok(file.rollback.name().into()),
        (XATTR_TORN, Body::File(file)) => Ok(u8::from(file.is_torn).to_string().into()),
        _ => node.xattrs.get(name).cloned().ok_or(FsError::NoXattr),
    }
}

/// Checks that an attribute can be stored verbatim. Returns by how much the inode's weight would grow.
pub(super) fn check_storable(
    node: &InodeData,
    name: &[u8],
    value: &[u8],
    mode: XattrMode,
) -> Result<usize, FsError> {
    if name == XATTR_INOTIFY {
        if !matches!(value, b"0" | b"1") {
            return Err(FsError::BadFlag);
        }
    } else if is_inherited(node, name) {
        // New files will parse the value.
        Property::parse(name, value, XattrMode::Either)?;
    }
    let old = node.xattrs.get(name);
    check_mode(old.is_some(), mode)?;
    let before = old.map_or(0, |old| xattr_weight(name, old));
    let after = xattr_weight(name, value);
    if total_xattr_weight(node) - before + after > XATTRS_BYTES_MAX {
        return Err(FsError::XattrsFull);
    }
    Ok(after.saturating_sub(before))
}

pub(super) fn check_removable(node: &InodeData, name: &[u8]) -> Result<(), FsError> {
    check_namespace(name)?;
    if is_property(node, name) { Err(FsError::XattrFixed) } else { Ok(()) }
}

/// Returns whether `name` is reserved for a property, so that the inode cannot store it.
pub(super) fn is_property(node: &InodeData, name: &[u8]) -> bool {
    name.starts_with(PROPERTY_PREFIX) && !is_inherited(node, name)
}

fn is_inherited(node: &InodeData, name: &[u8]) -> bool {
    node.is_directory() && matches!(name, XATTR_CONSISTENCY | XATTR_INOTIFY | XATTR_REPLICAS | XATTR_ROLLBACK)
}

/// Gives a new file or directory the properties that its parent sets.
pub(super) fn inherit_properties(parent: &InodeData, node: &mut InodeData) {
    let stored = |name| parent.xattrs.get(name).map(Vec::as_slice);
    if let Ok(file) = node.file_mut() {
        file.consistency =
            stored(XATTR_CONSISTENCY).and_then(Consistency::from_name).unwrap_or(file.consistency);
        file.replicas = stored(XATTR_REPLICAS).and_then(parse_replicas).unwrap_or(file.replicas);
        file.rollback = stored(XATTR_ROLLBACK).and_then(Rollback::from_name).unwrap_or(file.rollback);
    } else if node.is_directory() {
        for name in [XATTR_CONSISTENCY, XATTR_REPLICAS, XATTR_ROLLBACK] {
            if let Some(value) = stored(name) {
                node.xattrs.insert(name.to_vec(), value.to_vec());
            }
        }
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

pub(super) fn check_mode(exists: bool, mode: XattrMode) -> Result<(), FsError> {
    match (exists, mode) {
        (true, XattrMode::Create) => Err(FsError::XattrExists),
        (false, XattrMode::Replace) => Err(FsError::NoXattr),
        _ => Ok(()),
    }
}

fn total_xattr_weight(node: &InodeData) -> usize {
    node.xattrs.iter().map(|(name, value)| xattr_weight(name, value)).sum()
}
