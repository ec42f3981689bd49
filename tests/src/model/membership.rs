//! A model of the membership service: the sequence of views, and the failed members that have not returned.

use scifs::coherence::{Epoch, Member, MemberNo, View};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Membership {
    pub(super) views: Vec<View>,
    /// The epoch of each failure, and the node that still has the member's memory, if any.
    absent: Vec<(Epoch, Option<usize>)>,
    clients: Vec<usize>,
}

/// How a member is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Removal {
    Graceful,
    Crash,
    /// The node keeps its memory.
    Expulsion,
}

impl Membership {
    pub(super) fn new(nodes: usize, clients: &[usize]) -> Self {
        let member =
            |node| Member { no: MemberNo(node as u32), joined: Epoch(0), is_client: clients.contains(&node) };
        let members = (0..nodes).map(member).collect();
        Self { views: vec![View::new(Epoch(1), members)], absent: Vec::new(), clients: clients.to_vec() }
    }

    pub(super) fn is_client(&self, node: usize) -> bool {
        self.clients.contains(&node)
    }

    pub(super) fn newest(&self) -> &View {
        &self.views[self.views.len() - 1]
    }

    /// Returns whether the memory of every failed member is back in the cluster.
    pub(super) fn is_complete(&self) -> bool {
        self.absent.is_empty()
    }

    /// Adds a member that reuses the node's number.
    pub(super) fn join(&mut self, node: usize) {
        let mut view = self.newest().clone();
        view.members.push(Member {
            no: MemberNo(node as u32),
            joined: view.epoch,
            is_client: self.clients.contains(&node),
        });
        view.members.sort_by_key(|m| m.no);
        self.views.push(view);
    }

    pub(super) fn remove(&mut self, node: usize, removal: Removal) {
        let no = MemberNo(node as u32);
        if removal != Removal::Graceful {
            self.absent.push((self.newest().epoch.next(), Some(node)));
        }
        if removal != Removal::Expulsion {
            for (_, memory) in &mut self.absent {
                *memory = memory.filter(|at| *at != node);
            }
        }
        self.new_epoch(|view| {
            view.members.retain(|m| m.no != no);
            view.handed_over = (removal == Removal::Graceful).then_some(no);
        });
    }

    /// Records that a node has taken up its duties and returned its memory.
    pub(super) fn set_ready(&mut self, node: usize) {
        self.absent.retain(|(_, memory)| *memory != Some(node));
        self.bump_epoch();
    }

    pub(super) fn bump_epoch(&mut self) {
        self.new_epoch(|_| {});
    }

    fn new_epoch(&mut self, change: impl FnOnce(&mut View)) {
        let members = self.newest().members.clone();
        let mut view = View::new(self.newest().epoch.next(), members);
        view.last_absent = self.absent.last().map(|(epoch, _)| *epoch);
        change(&mut view);
        self.views.push(view);
    }
}
