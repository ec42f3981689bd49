//! The router's role: knows the subscriptions of some files, and passes their messages on in one order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::limits::DEFERRED_MAX;
use super::protocol::Context;
use super::wire::{Audience, Body, Place, Post, SubscriptionId};
use crate::peers::MemberNo;
use crate::sync::common::{Token, Violation};

#[derive(Debug, Default)]
pub(super) struct Routes {
    /// The subscriptions of each file. The first that matches gets the next message for one subscriber.
    by_inode: BTreeMap<u64, VecDeque<Route>>,
    /// The members that may still repeat subscriptions in this epoch.
    awaited: BTreeSet<MemberNo>,
    deferred: Vec<Deferred>,
}

#[derive(Clone, Copy, Debug)]
struct Route {
    node: MemberNo,
    id: SubscriptionId,
    place: Place,
}

#[derive(Debug)]
struct Deferred {
    sender: MemberNo,
    token: Token,
    post: Post,
}

impl Routes {
    pub(super) fn is_empty(&self) -> bool {
        self.by_inode.is_empty() && self.deferred.is_empty()
    }

    pub(super) fn add(&mut self, cx: &mut Context, node: MemberNo, id: SubscriptionId, place: Place) {
        if cx.router(place.inode) != cx.me() {
            return cx.report_violation(node, Violation::Misrouted);
        }
        self.by_inode.entry(place.inode).or_default().push_back(Route { node, id, place });
        // A member that has not reported may still be sending through the router of the previous epoch.
        if self.awaited.is_empty() {
            cx.send(node, Body::Subscribed { id, is_late: true });
        }
    }

    pub(super) fn remove(&mut self, node: MemberNo, id: SubscriptionId, inode: u64) {
        let Some(routes) = self.by_inode.get_mut(&inode) else { return };
        routes.retain(|route| route.node != node || route.id != id);
        if routes.is_empty() {
            self.by_inode.remove(&inode);
        }
    }

    pub(super) fn route(&mut self, cx: &mut Context, sender: MemberNo, token: Token, post: Post) {
        if cx.router(post.place.inode) != cx.me() {
            return cx.report_violation(sender, Violation::Misrouted);
        }
        if !self.awaited.is_empty() {
            if self.deferred.len() == DEFERRED_MAX {
                return cx.report_violation(sender, Violation::TooManyEarlyMessages);
            }
            return self.deferred.push(Deferred { sender, token, post });
        }
        let targets = self.select(&post);
        let nodes = targets.len() as u32;
        for (node, chosen) in targets {
            cx.send(node, Body::Deliver { sender, token, post: post.clone(), chosen });
        }
        cx.send(sender, Body::Routed { token, nodes });
    }

    /// Returns the nodes that get a message, with the subscription whose turn it is if it is for only one.
    fn select(&mut self, post: &Post) -> BTreeMap<MemberNo, Option<SubscriptionId>> {
        let Some(routes) = self.by_inode.get_mut(&post.place.inode) else { return BTreeMap::new() };
        let matches = |route: &Route| route.place.overlaps(&post.place);
        if post.audience == Audience::All {
            return routes.iter().filter(|route| matches(route)).map(|route| (route.node, None)).collect();
        }
        let first = routes.iter().position(matches);
        let Some(route) = first.and_then(|index| routes.remove(index)) else { return BTreeMap::new() };
        routes.push_back(route);
        BTreeMap::from([(route.node, Some(route.id))])
    }

    pub(super) fn start_recovery(&mut self, cx: &Context) {
        *self = Self { awaited: cx.members().collect(), ..Self::default() };
    }

    pub(super) fn on_reported(&mut self, cx: &mut Context, from: MemberNo) {
        if !self.awaited.remove(&from) || !self.awaited.is_empty() {
            return;
        }
        for route in self.by_inode.values().flatten() {
            cx.send(route.node, Body::Subscribed { id: route.id, is_late: false });
        }
        let mut deferred = std::mem::take(&mut self.deferred);
        // Gaps stand for messages of the previous epoch, so they precede all those of this one.
        deferred.sort_by_key(|send| send.post.payload.is_some());
        for Deferred { sender, token, post } in deferred {
            self.route(cx, sender, token, post);
        }
    }
}
