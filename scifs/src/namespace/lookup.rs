//! Executes queries against the state machine.

use super::attr::{Attr, FileInfo, Inode};
use super::directory::{COOKIE_PARENT, COOKIE_SELF};
use super::error::FsError;
use super::inode::Body;
use super::inodes::Inodes;
use super::limits::{ENTRIES_MAX, INODES_MAX};
use super::query::{Entry, Query, QueryResult, Totals};
use super::state::Namespace;
use super::xattrs;

impl Namespace {
    pub fn attr(&self, inode: Inode) -> Option<Attr> {
        self.inodes.attr(inode).ok()
    }

    pub fn query(&self, query: &Query) -> Result<QueryResult, FsError> {
        query.check()?;
        let inodes = &self.inodes;
        match query {
            Query::Lookup { parent, name } => {
                inodes.attr(inodes.lookup(*parent, name)?).map(QueryResult::Attr)
            }
            Query::GetAttr { inode } => inodes.attr(*inode).map(QueryResult::Attr),
            Query::ReadDir { inode, after, max } => {
                list(inodes, *inode, *after, *max).map(QueryResult::Entries)
            }
            Query::ReadLink { inode } => match &inodes.get(*inode)?.body {
                Body::SymLink(target) => Ok(QueryResult::Target(target.clone())),
                _ => Err(FsError::WrongKind),
            },
            Query::GetXattr { inode, name } => xattrs::get(inodes.get(*inode)?, name).map(QueryResult::Value),
            Query::ListXattr { inode } => {
                Ok(QueryResult::XattrNames(inodes.get(*inode)?.xattrs.keys().cloned().collect()))
            }
            Query::StatFs => {
                Ok(QueryResult::Totals(Totals { inodes: inodes.len() as u64, inodes_max: INODES_MAX as u64 }))
            }
            Query::File { inode } => self.file_info(*inode).map(QueryResult::File),
        }
    }

    /// Runs a query on behalf of a member. Fails if the result contains a size delegated to another member.
    pub fn query_for(
        &self,
        query: &Query,
        requester: impl FnOnce() -> Option<u32>,
    ) -> Result<QueryResult, FsError> {
        let found = self.query(query)?;
        let inode = match &found {
            QueryResult::Attr(attr) => attr.inode,
            QueryResult::File(info) => info.attr.inode,
            _ => return Ok(found),
        };
        // A suspended delegation cannot be recalled, so the last reported size stands.
        if let Some(holder) = self.delegations.holder(inode)
            && self.members.contains(&holder)
            && requester() != Some(holder)
        {
            return Err(FsError::SizeDelegated { holder, inode });
        }
        Ok(found)
    }

    fn file_info(&self, inode: Inode) -> Result<FileInfo, FsError> {
        let node = self.inodes.get(inode)?;
        let file = node.file()?;
        Ok(FileInfo {
            has_suspended_delegation: self.delegations.is_suspended(inode, &self.members),
            attr: node.attr(inode),
            layout: file.layout.clone(),
            consistency: file.consistency,
            address: file.address,
            replicas: file.replicas,
            rollbacks: file.rollbacks,
        })
    }
}

/// Lists up to `max` entries of a directory after the cookie `after`.
fn list(inodes: &Inodes, inode: Inode, after: u64, max: u32) -> Result<Vec<Entry>, FsError> {
    let node = inodes.get(inode)?;
    let directory = node.directory()?;
    // A removed directory has no entries, not even "." and "..".
    if node.links == 0 {
        return Ok(Vec::new());
    }
    let dots = [(COOKIE_SELF, &b"."[..], inode), (COOKIE_PARENT, b"..", directory.parent)];
    let dots = dots.into_iter().filter(|(cookie, ..)| *cookie > after);
    let rest = directory.after(after).map(|(cookie, name, inode)| (cookie, &name[..], inode));
    let mut entries = Vec::new();
    for (cookie, name, inode) in dots.chain(rest).take(ENTRIES_MAX.min(max as usize)) {
        // ".." cannot dangle: only a removed directory can lose its parent.
        let kind = inodes.get(inode)?.kind();
        entries.push(Entry { cookie, inode, kind, name: name.to_vec() });
    }
    Ok(entries)
}
