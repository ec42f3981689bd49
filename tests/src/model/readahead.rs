//! Scopes in which nodes read two pages of one extent ahead, while others use them one at a time. The pages'
//! records thus split and merge, and readers supply each other. Node 0 is the home.

use scifs::coherence::{Mode, PageId, Wanted};

use super::host::Op::{self, Load, Read, Release, Store, Write};
use super::programs::running;
use super::scopes::{cold, page};
use super::twins::LazyPages;
use super::world::Scope;

const FIRST: PageId = page(0);
const SECOND: PageId = PageId { index: 1, ..FIRST };

const READ_AHEAD: Op = Op::ReadAhead { page: FIRST, mode: Mode::Read, wanted: Wanted::All };
const WRITE_AHEAD: Op = Op::ReadAhead { page: FIRST, mode: Mode::Write, wanted: Wanted::All };
const TENTATIVE: Op = Op::ReadAhead { page: FIRST, mode: Mode::Write, wanted: Wanted::Unheld };

/// Creates a scope with strict pages, both of which `owner` has written.
fn written_by(owner: usize, programs: &[&[Op]]) -> Scope {
    let setup = vec![(owner, Write(FIRST)), (owner, Write(SECOND))];
    Scope { setup, lazy: LazyPages::default(), ..running(programs) }
}

/// Two nodes read the home's pages, so that one supplies the other, while the home writes one of them again.
pub fn chain_from_the_home() -> Scope {
    written_by(0, &[&[Write(SECOND)], &[READ_AHEAD], &[READ_AHEAD, Read(SECOND)]])
}

/// The home and another node read the pages of a third.
pub fn chain_from_an_owner() -> Scope {
    written_by(2, &[&[READ_AHEAD, Read(FIRST)], &[READ_AHEAD, Write(SECOND)], &[]])
}

/// A node reads ahead for writing where another has written one page, and then needs that page after all.
pub fn declined_page() -> Scope {
    let scope = running(&[&[], &[TENTATIVE, Write(SECOND)], &[Write(SECOND)]]);
    Scope { lazy: LazyPages::default(), ..scope }
}

/// A node takes two pages of which it shares one, while another reads both.
pub fn partly_shared_run() -> Scope {
    written_by(0, &[&[], &[Read(SECOND), WRITE_AHEAD, Write(FIRST)], &[READ_AHEAD]])
}

/// A reader of lazy pages stores to one of them while it supplies the next reader.
pub fn chain_through_a_lazy_writer() -> Scope {
    let scope = running(&[&[], &[WRITE_AHEAD, Store(SECOND, 0, 1), Release], &[READ_AHEAD, Load(SECOND, 0)]]);
    scope.shared(FIRST, &[0]).shared(SECOND, &[0])
}

pub fn all() -> Vec<(&'static str, Scope)> {
    vec![
        ("a chain from the home", chain_from_the_home()),
        ("a chain from an owner", chain_from_an_owner()),
        ("a declined page", declined_page()),
        ("a declined page with an unknown home", cold(declined_page())),
        ("a partly shared run", partly_shared_run()),
        ("a chain through a lazy writer", chain_through_a_lazy_writer()),
    ]
}
