//! Lets the parties of a barrier wait for each other before they publish their stores, so that the updates of a
//! reduction can be combined. This never releases a party, so ending it early is always correct.

use std::collections::BTreeSet;

use super::ids::{RoundId, Token};
use super::message::TreeOp;
use super::protocol::Context;
use crate::peers::MemberNo;

/// Those who gather in one node's part of a tree.
#[derive(Debug, Default)]
pub(super) struct Gathering {
    parties: Vec<Token>,
    children: BTreeSet<MemberNo>,
    is_reported: bool,
}

impl Gathering {
    pub(super) fn parties(&self) -> &[Token] {
        &self.parties
    }

    pub(super) fn has_child(&self, child: MemberNo) -> bool {
        self.children.contains(&child)
    }

    pub(super) fn add_party(&mut self, token: Token) {
        self.parties.push(token);
    }

    pub(super) fn add_child(&mut self, child: MemberNo) {
        self.children.insert(child);
    }

    /// Reports that no party of the subtree is still working. At the root, that lets all of them proceed.
    pub(super) fn report(&mut self, cx: &mut Context, id: RoundId, parent: Option<MemberNo>) {
        match parent {
            None => self.end(cx, id),
            Some(parent) if !self.is_reported => {
                self.is_reported = true;
                cx.send_in_tree(parent, id, TreeOp::Gathered);
            }
            Some(_) => {}
        }
    }

    /// Lets the parties of the subtree proceed to their arrival.
    pub(super) fn end(&mut self, cx: &mut Context, id: RoundId) {
        for child in &self.children {
            cx.send_in_tree(*child, id, TreeOp::Proceed);
        }
        self.end_locally(cx);
    }

    /// Lets only this node's parties proceed. The other nodes learn by themselves that their tree has stopped.
    pub(super) fn end_locally(&mut self, cx: &mut Context) {
        for token in std::mem::take(self).parties {
            cx.complete(token, Ok(0));
        }
    }
}
