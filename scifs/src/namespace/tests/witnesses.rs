//! Tests of the record of anchors, and of the files that their failure leaves unwitnessed.

use super::*;
use crate::peers::{Epoch, Member, MemberNo, View};

impl Log {
    fn view(&mut self, epoch: u64, members: &[u32], last_absent: Option<u64>) {
        let members = members.iter().map(|no| Member::contributor(MemberNo(*no), Epoch(0))).collect();
        let view = View { last_absent: last_absent.map(Epoch), ..View::new(Epoch(epoch), members) };
        self.namespace.set_anchors(&view);
    }

    fn unwitnessed_since(&self, inode: Inode, generation: u32, index: u32) -> Option<Epoch> {
        let page = FilePage { inode, generation, index };
        self.namespace.first_unwitnessed(page..=page).map(|(_, since)| since)
    }
}

/// Lets both anchors of three members fail. In between, the third member confirms `epoch`.
fn lose_anchors(epoch: u64) -> (Log, Inode) {
    let mut log = Log::new();
    let file = log.file("file");
    log.resize(file, 8192).unwrap();
    log.view(1, &[1, 2, 3], None);
    log.run(&Command::ConfirmAnchor { member: 2, epoch: 1 }).unwrap();
    log.view(2, &[2, 3], Some(2));
    assert_eq!(log.unwitnessed_since(file, 0, 0), None);
    log.run(&Command::ConfirmAnchor { member: 3, epoch }).unwrap();
    log.view(3, &[3], Some(3));
    (log, file)
}

#[test]
fn a_new_anchor_counts_only_if_it_has_confirmed_the_current_epoch() {
    for (epoch, since) in [(1, Some(Epoch(2))), (2, None)] {
        let (log, file) = lose_anchors(epoch);
        assert_eq!(log.unwitnessed_since(file, 0, 1), since);
        assert_eq!(Namespace::from_snapshot(&log.namespace.snapshot()).unwrap(), log.namespace);
    }
}

#[test]
fn only_pages_that_existed_are_unwitnessed_and_only_until_all_members_return() {
    let (mut log, file) = lose_anchors(1);
    log.resize(file, 100_000).unwrap();
    assert_eq!(log.unwitnessed_since(file, 0, 2), None);
    log.resize(file, 1).unwrap();
    log.resize(file, 8192).unwrap();
    assert_eq!(log.unwitnessed_since(file, 1, 1), None);
    log.view(4, &[3, 4], Some(2));
    assert_eq!(log.unwitnessed_since(file, 0, 0), Some(Epoch(2)));
    log.view(5, &[3, 4, 5], None);
    assert_eq!(log.unwitnessed_since(file, 0, 0), None);
}
