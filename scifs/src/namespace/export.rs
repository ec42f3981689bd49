//! Exports the tree as plain records, for checkpoints.

use serde::{Deserialize, Serialize};

use super::attr::{Attr, Inode, Rollback};
use super::inode::{Body, InodeData};
use super::layout::Layout;
use super::state::Namespace;
use super::xattrs::{XATTR_CONSISTENCY, XATTR_REPLICAS, XATTR_ROLLBACK, XATTR_TORN};

/// An inode that has at least one link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportedInode {
    pub attr: Attr,
    /// Names and values. Includes the `user.scifs.*` properties of a regular file, except its address.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
    pub body: ExportedBody,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExportedBody {
    File {
        address: Option<u64>,
        layout: Layout,
    },
    /// The entries in `readdir` order, without "." and "..".
    Directory(Vec<(Vec<u8>, Inode)>),
    SymLink(Vec<u8>),
    /// A FIFO, socket or device node, which its attributes describe completely.
    Special,
}

impl Namespace {
    /// Returns all inodes except orphans and the slots of cuts, in ascending order.
    pub fn export(&self) -> Vec<ExportedInode> {
        let linked = self.inodes.iter().filter(|(_, node)| node.links > 0);
        linked.map(|(inode, node)| export(inode, node)).collect()
    }
}

fn export(inode: Inode, node: &InodeData) -> ExportedInode {
    let mut xattrs: Vec<_> = node.xattrs.clone().into_iter().collect();
    let body = match &node.body {
        Body::File(file) => {
            xattrs.push((XATTR_CONSISTENCY.into(), file.consistency.name().into()));
            xattrs.push((XATTR_REPLICAS.into(), file.replicas.to_string().into()));
            // Few files have these two, and each attribute takes room in an image.
            if file.rollback != Rollback::default() {
                xattrs.push((XATTR_ROLLBACK.into(), file.rollback.name().into()));
            }
            if file.is_torn {
                xattrs.push((XATTR_TORN.into(), b"1".into()));
            }
            ExportedBody::File { address: file.address, layout: file.layout.clone() }
        }
        Body::Directory(directory) => ExportedBody::Directory(
            directory.after(0).map(|(_, name, entry)| (name.to_vec(), entry)).collect(),
        ),
        Body::SymLink(target) => ExportedBody::SymLink(target.clone()),
        Body::Special { .. } => ExportedBody::Special,
    };
    ExportedInode { attr: node.attr(inode), xattrs, body }
}
