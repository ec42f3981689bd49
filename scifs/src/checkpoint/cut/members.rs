//! The coordinator's calls to the members of one cut.

use std::sync::Arc;
use std::time::{Duration, Instant};

use scifs_control::reports::checkpoint::{CutError, CutId};
use scios::NodeId;
use scios::rpc::{PendingCall, Rpc};
use scios::timer::poll_until;

use super::access::find_path;
use super::limits::{BEGIN_TIMEOUT, END_TIMEOUT, RETRY_DELAY, STEP_TIMEOUT};
use super::service::CutService;
use super::wire::{Outcome, Step, StepError, StepReply, StepRequest};
use crate::checkpoint::source::Inode;
use crate::namespace::Namespace;
use crate::pager::SnapshotError;
use crate::services::Services;

/// A failed attempt to take a cut.
pub(super) struct Failure {
    pub(super) error: CutError,
    /// Whether an immediate attempt with a longer freeze may succeed.
    pub(super) may_retry: bool,
}

impl From<CutError> for Failure {
    fn from(error: CutError) -> Self {
        Self { error, may_retry: false }
    }
}

/// A step that a member has been asked to perform. That of the local member runs when it is awaited.
pub(super) enum Call {
    Local(StepRequest),
    Remote(usize, PendingCall<StepReply>),
}

/// The members of a cut, identified by their position in the view. Dropping this ends the cut.
pub(super) struct Members {
    cut: CutId,
    service: Arc<CutService>,
    pub(super) services: Arc<Services>,
    rpc: Arc<Rpc>,
    nodes: Vec<(NodeId, String)>,
}

impl Members {
    pub(super) fn new(service: &Arc<CutService>, cut: CutId) -> Result<Self, CutError> {
        let rejoining = || CutError::Interrupted("this node is rejoining its cluster".into());
        let (services, rpc) = service.incarnation().ok_or_else(rejoining)?;
        // A client that has gone to sleep is expelled first, instead of making the cut fail.
        services.namespace.wait_for_clients().map_err(|error| CutError::Interrupted(error.to_string()))?;
        services.wait_for_view().map_err(|_| rejoining())?;
        let nodes =
            services.cluster.view().members().map(|member| (member.id, member.name.clone())).collect();
        Ok(Self { cut, service: Arc::clone(service), services, rpc, nodes })
    }

    pub(super) fn count(&self) -> usize {
        self.nodes.len()
    }

    pub(super) fn is_local(&self, member: usize) -> bool {
        self.nodes[member].0 == self.rpc.fabric().id()
    }

    /// Returns whether no node has joined or left.
    pub(super) fn are_current(&self) -> bool {
        self.services
            .cluster
            .view()
            .members()
            .map(|member| member.id)
            .eq(self.nodes.iter().map(|node| node.0))
    }

    /// Reserves the members in order, so that one of several competing coordinators gets them all.
    pub(super) fn begin(&self) -> Result<(), Failure> {
        let deadline = Instant::now() + BEGIN_TIMEOUT;
        // A member that cannot be reached in time makes its first step fail.
        poll_until(RETRY_DELAY, BEGIN_TIMEOUT, || {
            let mut are_connected = true;
            for member in (0..self.count()).filter(|member| !self.is_local(*member)) {
                are_connected &= self.services.cluster.keep_connected(self.nodes[member].0);
            }
            are_connected
        });
        for member in 0..self.count() {
            while let Err(failure) = self.call(member, Step::Begin) {
                if failure.error != CutError::Busy || Instant::now() >= deadline {
                    return Err(failure);
                }
                std::thread::sleep(RETRY_DELAY);
            }
        }
        Ok(())
    }

    pub(super) fn start(&self, member: usize, step: Step) -> Call {
        self.start_with_timeout(member, step, STEP_TIMEOUT)
    }

    fn start_with_timeout(&self, member: usize, step: Step, timeout: Duration) -> Call {
        let request = StepRequest { cut: self.cut, step };
        if self.is_local(member) {
            return Call::Local(request);
        }
        Call::Remote(member, self.rpc.start_call(self.nodes[member].0, &request, timeout))
    }

    /// Waits for a step. A `Read` leaves its pages in `data`.
    pub(super) fn finish(&self, call: Call, data: &mut Vec<u8>) -> Result<Outcome, Failure> {
        let (name, result) = match call {
            Call::Local(request) => {
                ("this node", self.service.perform(self.rpc.fabric().id(), &request, data))
            }
            Call::Remote(member, call) => {
                let name = &*self.nodes[member].1;
                let reply = call
                    .wait()
                    .map_err(|error| CutError::Interrupted(format!("{name} did not reply ({error})")))?;
                *data = reply.data;
                (name, reply.result)
            }
        };
        result.map_err(|error| match error {
            StepError::Busy => CutError::Busy.into(),
            StepError::Snapshot(SnapshotError::Poisoned(inode)) => self.unavailable(inode).into(),
            _ => Failure {
                error: CutError::Interrupted(format!("{name} {error}")),
                may_retry: matches!(error, StepError::Thawed | StepError::EpochChanged),
            },
        })
    }

    pub(super) fn call(&self, member: usize, step: Step) -> Result<Outcome, Failure> {
        self.finish(self.start(member, step), &mut Vec::new())
    }

    /// Starts a step on all members. The local call comes first, so that it overlaps with the others.
    fn start_all(&self, step: &Step, timeout: Duration) -> Vec<Call> {
        let start = |member| self.start_with_timeout(member, step.clone(), timeout);
        let mut calls: Vec<_> = (0..self.count()).map(start).collect();
        calls.sort_by_key(|call| matches!(call, Call::Remote(..)));
        calls
    }

    /// Performs a step on all members, and returns the outcomes in any order.
    pub(super) fn round(&self, step: &Step) -> Result<Vec<Outcome>, Failure> {
        self.start_all(step, STEP_TIMEOUT)
            .into_iter()
            .map(|call| self.finish(call, &mut Vec::new()))
            .collect()
    }

    /// Keeps the cut alive on all members. A failure shows when a member's pages are read.
    pub(super) fn renew(&self) {
        let local = self.start_all(&Step::Renew, STEP_TIMEOUT).into_iter().take(1);
        for call in local {
            drop(self.finish(call, &mut Vec::new()));
        }
    }

    pub(super) fn unavailable(&self, inode: Inode) -> CutError {
        let path = find_path(&self.services.namespace.read(Namespace::export), |attr| attr.inode == inode);
        CutError::Unavailable(path.unwrap_or_else(|| format!("inode {inode}")))
    }
}

impl Drop for Members {
    fn drop(&mut self) {
        // A member that misses this ends the cut by itself.
        for call in self.start_all(&Step::End, END_TIMEOUT) {
            let _ = self.finish(call, &mut Vec::new());
        }
    }
}
