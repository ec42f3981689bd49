//! Who knows how long a file is when the names don't: its author, the one member that has it open. It makes the file longer without
//! telling each time, which would take a decision of the whole cluster for each write. Whoever else wants to know the size is told who
//! knows it, and has that member tell and be the author no longer.

use super::attr::{Inode, Time};
use super::command::Wrote;
use super::error::Refusal;
use super::query::{Found, Query};
use super::state::Names;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Author {
    pub(super) member: u32,
    /// The command that made it the author, or that cut the file since: what it says as of an earlier one comes too late.
    pub(super) since: u64,
}

impl Names {
    /// A file that has an address can't have an author: what lies behind it may leave no room for it to grow.
    pub(super) fn may_be_author(&self, inode: Inode, member: u32) -> bool {
        let file = self.node(inode).and_then(|node| node.file());
        self.members.contains(&member) && file.is_ok_and(|file| file.address.is_none())
    }

    pub(super) fn set_author(&mut self, inode: Inode, author: Option<u32>) {
        if let Some(member) = author
            && self.may_be_author(inode, member)
        {
            let author = Author { member, since: self.applied };
            // Another one may still be about to say how long it has made the file.
            self.authors.entry(inode).or_insert(author);
        }
    }

    /// The file has the size now that somebody has given it.
    pub(super) fn forget_untold(&mut self, inode: Inode) {
        if let Some(author) = self.authors.get_mut(&inode) {
            author.since = self.applied;
        }
    }

    /// For what can't be said or done before the file's size is known.
    pub(super) fn check_authored(&self, inode: Inode) -> Result<(), Refusal> {
        match self.authors.get(&inode) {
            Some(author) => Err(Refusal::Authored { author: author.member, inode }),
            None => Ok(()),
        }
    }

    pub fn is_author(&self, inode: Inode, member: u32) -> bool {
        self.authors.get(&inode).is_some_and(|author| author.member == member)
    }

    /// As `query`, for a member: an answer with a size that somebody else knows better is refused.
    pub fn ask(&self, query: &Query, by: impl FnOnce() -> Option<u32>) -> Result<Found, Refusal> {
        let found = self.query(query)?;
        let inode = match &found {
            Found::Attr(attr) => attr.inode,
            Found::File(info) => info.attr.inode,
            _ => return Ok(found),
        };
        match self.authors.get(&inode) {
            Some(author) if by() != Some(author.member) => {
                Err(Refusal::Authored { author: author.member, inode })
            }
            _ => Ok(found),
        }
    }

    /// What is said of files that are gone by now is of no use any more.
    pub(super) fn wrote(&mut self, member: u32, files: &[Wrote]) {
        for wrote in files {
            let author = self.authors.get(&wrote.inode);
            if author.is_some_and(|author| author.member == member && author.since <= wrote.index) {
                if self.node(wrote.inode).is_ok_and(|node| node.attr(wrote.inode).size < wrote.size)
                    && let Err(why) = self.set_size(wrote.inode, wrote.size)
                {
                    // Without an address only what is longer than any file.
                    tracing::error!(%why, inode = wrote.inode, "an author has made a file too long");
                }
                if !wrote.stays {
                    self.authors.remove(&wrote.inode);
                }
            }
            if let Some(written) = wrote.written {
                self.touch(wrote.inode, written);
            }
        }
    }

    /// Times of writes are told late. What was set after the write stays.
    fn touch(&mut self, inode: Inode, written: Time) {
        if let Ok(node) = self.node_mut(inode)
            && written > node.dated
        {
            node.changed(written);
        }
    }

    /// Authors that are members no longer: their files are as long as they last said. What they had written behind that is behind the
    /// end now, where only zeros may be.
    pub(super) fn end_authors(&mut self) {
        let members = &self.members;
        let gone: Vec<Inode> = self
            .authors
            .extract_if(.., |_, author| !members.contains(&author.member))
            .map(|(inode, _)| inode)
            .collect();
        for inode in gone {
            if let Err(why) = self.cut_behind(inode) {
                tracing::warn!(inode, %why, "what an author has written behind a file's end stays there");
            }
        }
    }
}
