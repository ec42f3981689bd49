//! A simulated application thread that issues random lock requests and finally releases all its locks.

use scifs::sync::locks::{Input, Kind, LocalOwner, LockSpace, Range, Request, Token};

use crate::model::random::Random;

#[derive(Clone, Debug)]
pub(super) struct Thread {
    pub(super) owner: LocalOwner,
    files: Vec<u64>,
    remaining: u32,
    released: usize,
    pub(super) current: Option<(Token, Call)>,
}

/// A lock call in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    pub(super) inode: u64,
    pub(super) range: Range,
    /// `None` unlocks.
    pub(super) kind: Option<Kind>,
    pub(super) test: bool,
    pub(super) wait: bool,
}

pub(super) const BYTES: u64 = 8;

impl Thread {
    pub(super) fn new(owner: LocalOwner, files: Vec<u64>, operations: u32) -> Self {
        Self { owner, files, remaining: operations, released: 0, current: None }
    }

    /// Generates the next request, or returns `None` when the thread has finished.
    pub(super) fn next(&mut self, random: &mut Random, token: Token) -> Option<(Input, Call)> {
        if self.remaining == 0 {
            let inode = *self.files.get(self.released)?;
            self.released += 1;
            let call = Call { inode, range: Range::ALL, kind: None, test: false, wait: false };
            return Some((Input::ReleaseOwner { inode, owner: self.owner, token }, call));
        }
        self.remaining -= 1;
        let flock = self.owner.space == LockSpace::Flock;
        let inode = *random.pick(&self.files);
        let a = random.between(0, BYTES);
        let b = random.between(0, BYTES);
        let end = if random.percent(10) { u64::MAX } else { a.max(b) };
        let range = if flock { Range::ALL } else { Range { start: a.min(b), end } };
        let kind = match random.between(0, 10) {
            0..3 => Some(Kind::Read),
            3..7 => Some(Kind::Write),
            _ => None,
        };
        let test = !flock && kind.is_some() && random.percent(10);
        let wait = kind.is_some() && !test && random.percent(75);
        let request = Request { space: self.owner.space, owner: self.owner.id, pid: 1, range, kind, wait };
        let input =
            if test { Input::Test { inode, request, token } } else { Input::Set { inode, request, token } };
        Some((input, Call { inode, range, kind, test, wait }))
    }
}
