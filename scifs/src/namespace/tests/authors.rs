//! Files whose length their author knows better than the names.

use super::*;

const PAGE: u64 = 4096;

fn authored(author: u32) -> Make {
    Make::File { consistency: Consistency::Strict, address: None, size: 0, author: Some(author) }
}

fn wrote(inode: Inode, size: u64, stays: bool) -> Wrote {
    Wrote { inode, written: None, size, index: u64::MAX, stays }
}

fn ask(log: &Log, inode: Inode, by: u32) -> Result<u64, Refusal> {
    match log.names.ask(&Query::GetAttr { inode }, || Some(by))? {
        Found::Attr(attr) => Ok(attr.size),
        other => panic!("{other:?}"),
    }
}

#[test]
fn only_its_author_is_told_how_long_a_file_is_until_it_has_said_so() {
    let mut log = Log::new();
    let inode = log.make_in(ROOT, "f", authored(1));
    assert_eq!(ask(&log, inode, 1), Ok(0));
    let refused = Err(Refusal::Authored { author: 1, inode });
    assert_eq!(ask(&log, inode, 2), refused);
    log.run(&Command::Wrote { member: 1, files: vec![wrote(inode, 100, true)] }).unwrap();
    assert_eq!(log.events, [Event::Grown { inode, size: 100 }]);
    assert_eq!(ask(&log, inode, 2), refused);
    log.run(&Command::Wrote { member: 1, files: vec![wrote(inode, 70, false)] }).unwrap();
    assert_eq!(ask(&log, inode, 2), Ok(100));
}

#[test]
fn who_is_no_author_makes_no_file_longer() {
    let mut log = Log::new();
    let inode = log.make_in(ROOT, "f", authored(1));
    log.run(&Command::Wrote { member: 2, files: vec![wrote(inode, 100, false), wrote(77, 1, false)] })
        .unwrap();
    assert_eq!(ask(&log, inode, 1), Ok(0));
    assert!(log.names.is_author(inode, 1));
}

#[test]
fn a_file_with_an_address_has_no_author_and_one_with_an_author_gets_no_address() {
    let mut log = Log::new();
    let inode = log.make_in(ROOT, "f", authored(1));
    let refused = Err(Refusal::Authored { author: 1, inode });
    assert_eq!(log.run(&Command::Pin { inode }), refused);
    assert_eq!(log.set_xattr(inode, XATTR_CONSISTENCY, b"lazy"), refused);
    log.run(&Command::Wrote { member: 1, files: vec![wrote(inode, 0, false)] }).unwrap();
    log.run(&Command::Pin { inode }).unwrap();
    let now = log.now();
    log.attr(&Command::Grow { inode, size: 1, author: Some(1), now });
    assert!(!log.names.is_author(inode, 1));
}

#[test]
fn what_a_dead_author_has_not_told_is_behind_the_end() {
    let mut log = Log::new();
    let inode = log.file("f");
    let now = log.now();
    log.attr(&Command::Grow { inode, size: PAGE + 1, author: Some(2), now });
    let other = log.make_in(ROOT, "g", authored(1));
    let events = log.names.set_members([1].into());
    let layout = Layout { pieces: pieces(&[(0, 0), (2, 1)]) };
    assert_eq!(events, [Event::Relaid { inode, size: PAGE + 1, layout }]);
    assert_eq!(ask(&log, inode, 1), Ok(PAGE + 1));
    assert!(log.names.is_author(other, 1));
}

#[test]
fn what_an_author_said_before_the_file_was_cut_makes_it_no_longer() {
    let mut log = Log::new();
    let inode = log.make_in(ROOT, "f", authored(1));
    let late = Wrote { index: log.index, ..wrote(inode, 100, true) };
    log.run(&Command::Wrote { member: 1, files: vec![late] }).unwrap();
    log.resize(inode, 0).unwrap();
    log.run(&Command::Wrote { member: 1, files: vec![late] }).unwrap();
    assert_eq!(ask(&log, inode, 1), Ok(0));
    let next = Wrote { index: log.index, ..late };
    log.run(&Command::Wrote { member: 1, files: vec![next] }).unwrap();
    assert_eq!(ask(&log, inode, 1), Ok(100));
}

#[test]
fn who_asks_late_to_be_the_author_takes_it_from_nobody() {
    let mut log = Log::new();
    let inode = log.make_in(ROOT, "f", authored(1));
    let now = log.now();
    log.attr(&Command::Grow { inode, size: 0, author: Some(2), now });
    assert!(log.names.is_author(inode, 1));
    let cut = Command::Punch { inode, first_page: 0, pages: 0, now };
    assert_eq!(log.run(&cut), Err(Refusal::Authored { author: 1, inode }), "it has written there");
}

#[test]
fn a_deleted_file_has_no_author() {
    let mut log = Log::new();
    let inode = log.make_in(ROOT, "f", authored(1));
    log.unlink("f").unwrap();
    for member in [1, 2] {
        log.run(&Command::LetGo { member, inodes: vec![inode] }).unwrap();
    }
    assert!(!log.names.is_author(inode, 1));
}
