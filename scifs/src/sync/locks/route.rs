//! Routes operations to a file's lock table in FIFO order: requester → registrar → manager.
//!
//! A node that manages the table executes its own operations directly, unless that could overtake one of its
//! earlier operations on the file.

use super::ids::Token;
use super::in_flight::InFlight;
use super::manager::Manager;
use super::message::{Body, TableOp};
use super::protocol::Context;
use super::registrar::Registrar;
use crate::procedure::mutant;

/// The client's only access to the other roles of its node.
pub(super) struct Route<'a> {
    in_flight: &'a mut InFlight,
    registrar: &'a Registrar,
    manager: &'a mut Manager,
}

impl<'a> Route<'a> {
    pub(super) fn new(
        in_flight: &'a mut InFlight,
        registrar: &'a Registrar,
        manager: &'a mut Manager,
    ) -> Self {
        Self { in_flight, registrar, manager }
    }

    pub(super) fn submit(&mut self, cx: &mut Context, inode: u64, op: TableOp) {
        if self.can_execute_locally(cx, inode) {
            return self.manager.execute(cx, self.in_flight, cx.me(), inode, op);
        }
        if let Some(token) = op.reply_token() {
            self.in_flight.insert(inode, token);
        }
        cx.send(cx.registrar(inode), Body::Request { inode, op });
    }

    pub(super) fn on_reply(&mut self, token: Token) {
        self.in_flight.remove(token);
    }

    fn can_execute_locally(&self, cx: &Context, inode: u64) -> bool {
        // Tables are incomplete during recovery.
        let rebuilt = !self.registrar.is_recovering() || mutant!(cx, UseHalfRebuilt);
        self.manager.has_table(inode)
            && rebuilt
            && !self.registrar.is_suspended(inode)
            && (!self.in_flight.has_any_on(inode) || mutant!(cx, ReorderLocalOps))
    }
}
