//! Executes queries against the state machine.

use super::attr::{FileInfo, Inode};
use super::directory::{COOKIE_PARENT, COOKIE_SELF};
use super::error::FsError;
use super::inode::Body;
use super::limits::{ENTRIES_MAX, INODES_MAX};
use super::query::{Entry, Query, QueryResult, Totals};
use super::state::Namespace;
use super::xattrs::{XATTR_ADDRESS, XATTR_CONSISTENCY, XATTR_REPLICAS, address_text, check_namespace};

impl Namespace {
    pub fn query(&self, query: &Query) -> Result<QueryResult, FsError> {
        query.check()?;
        match query {
            Query::Lookup { parent, name } => {
                let inode = self.directory(*parent)?.get(name).ok_or(FsError::NotFound)?;
                Ok(QueryResult::Attr(self.node(inode)?.attr(inode)))
            }
            Query::GetAttr { inode } => Ok(QueryResult::Attr(self.node(*inode)?.attr(*inode))),
            Query::ReadDir { inode, after, max } => self.list(*inode, *after, *max).map(QueryResult::Entries),
            Query::ReadLink { inode } => match &self.node(*inode)?.body {
                Body::SymLink(target) => Ok(QueryResult::Target(target.clone())),
                _ => Err(FsError::WrongKind),
            },
            Query::GetXattr { inode, name } => self.xattr(*inode, name).map(QueryResult::Value),
            Query::ListXattr { inode } => {
                Ok(QueryResult::XattrNames(self.node(*inode)?.xattrs.keys().cloned().collect()))
            }
            Query::StatFs => Ok(QueryResult::Totals(self.totals())),
            Query::File { inode } => self.info(*inode).map(QueryResult::File),
        }
    }

    fn list(&self, inode: Inode, after: u64, max: u32) -> Result<Vec<Entry>, FsError> {
        let node = self.node(inode)?;
        let directory = node.directory()?;
        let max = ENTRIES_MAX.min(max as usize);
        // A removed directory has no entries, not even "." and "..".
        let dots = [(COOKIE_SELF, &b"."[..], inode), (COOKIE_PARENT, b"..", directory.parent)];
        let dots = dots.into_iter().filter(|(cookie, ..)| node.links > 0 && *cookie > after);
        let rest = directory.after(after).map(|(cookie, name, inode)| (cookie, &name[..], inode));
        dots.chain(rest)
            .take(max)
            .map(|(cookie, name, inode)| {
                // ".." cannot dangle: only a removed directory can lose its parent.
                let kind = self.node(inode)?.kind();
                Ok(Entry { cookie, inode, kind, name: name.to_vec() })
            })
            .collect()
    }

    fn xattr(&self, inode: Inode, name: &[u8]) -> Result<Vec<u8>, FsError> {
        let node = self.node(inode)?;
        check_namespace(name)?;
        match (name, &node.body) {
            (XATTR_ADDRESS, Body::File(file)) => {
                let address = file.address.ok_or(FsError::NoXattr)?;
                Ok(address_text(address).into_bytes())
            }
            (XATTR_CONSISTENCY, Body::File(file)) => Ok(file.consistency.name().into()),
            (XATTR_REPLICAS, Body::File(file)) => Ok(file.replicas.to_string().into()),
            _ => node.xattrs.get(name).cloned().ok_or(FsError::NoXattr),
        }
    }

    fn info(&self, inode: Inode) -> Result<FileInfo, FsError> {
        let node = self.node(inode)?;
        let file = node.file()?;
        Ok(FileInfo {
            has_suspended_delegation: self.is_suspended(inode),
            attr: node.attr(inode),
            layout: file.layout.clone(),
            consistency: file.consistency,
            address: file.address,
            replicas: file.replicas,
            rollbacks: file.rollbacks,
        })
    }

    fn totals(&self) -> Totals {
        Totals { inodes: self.inodes.len() as u64, inodes_max: INODES_MAX as u64 }
    }
}
