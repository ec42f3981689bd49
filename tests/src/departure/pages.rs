//! The pages of a simulated cluster: the model checker's world, which takes random steps and follows the
//! views of the membership engine.

use scifs::coherence::MemberNo;
use scifs::namespace::Command;
use scifs::pager::Usage;
use scifs::replication::Mutation;
use scios::limits::PAGE_BYTES;

use crate::model::host::{Context, Host};
use crate::model::invariants::{self, ClusterState};
use crate::model::jobs::{Budget, ReplicaSetup, Replication};
use crate::model::oracle::Oracle;
use crate::model::scopes::failure_free;
use crate::model::violation::Violation;
use crate::model::world::{Scope, Step, World};

/// The size of a cluster. The clients have the last node indexes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub(super) contributors: usize,
    pub(super) clients: usize,
    pub(super) replicas: u8,
    /// Without pages, programs change only names.
    pub(super) pages: u64,
}

pub(super) struct Pages {
    world: World,
    scope: Scope,
    /// The cluster's departure count in the first epoch.
    first_departures: u64,
    violation: Option<Violation>,
}

impl Pages {
    pub(super) fn new(shape: Shape, departures: u64, mutation: Option<Mutation>) -> Result<Self, Violation> {
        let nodes = shape.contributors + shape.clients;
        let budget = Budget { flushes: u32::MAX, repairs: u32::MAX, ..Budget::default() };
        let replication = ReplicaSetup {
            wanted: shape.replicas,
            budget,
            has_slow_jobs: true,
            mutation,
            ..ReplicaSetup::default()
        };
        let scope = Scope {
            replication,
            clients: (shape.contributors..nodes).collect(),
            crashes: u8::MAX,
            restarts: u8::MAX,
            epoch_bumps: u8::MAX,
            ..failure_free(nodes, shape.pages, u32::MAX)
        };
        Ok(Self { world: World::new(&scope)?, scope, first_departures: departures, violation: None })
    }

    /// Fails if any step so far has violated an invariant of coherence or replication.
    pub(super) fn check(&self) -> Result<(), Violation> {
        self.violation.clone().map_or(Ok(()), Err)
    }

    /// Also checks the invariants that hold only once no member is about to be removed.
    pub(super) fn check_settled(&self) -> Result<(), Violation> {
        invariants::check(&self.world.cluster())
    }

    pub(super) fn steps(&self) -> Vec<Step> {
        self.world.steps(&self.scope)
    }

    pub(super) fn apply(&mut self, step: Step) {
        if self.violation.is_none() {
            let result = self.world.apply(&self.scope, step);
            // A request may be waiting for a departure or an expulsion, of which the world knows nothing yet.
            let cluster = ClusterState { quiescent: false, ..self.world.cluster() };
            self.violation = result.and_then(|()| invariants::check(&cluster)).err();
        }
    }

    pub(super) fn with(
        &mut self,
        node: usize,
        step: impl FnOnce(&mut Host, &mut Context<'_>) -> Result<(), Violation>,
    ) {
        if self.violation.is_none() {
            self.violation = self.world.with(node, step).err();
        }
    }

    pub(super) fn commit(&mut self, node: usize, command: &Command) {
        self.with(node, |_, cx| {
            cx.replication.commit(cx.oracle, command);
            Ok(())
        });
    }

    pub(super) fn host(&self, node: usize) -> Option<&Host> {
        self.world.hosts().find(|(no, _)| *no == MemberNo(node as u32)).map(|(_, host)| host)
    }

    pub(super) fn oracle(&self) -> &Oracle {
        self.world.cluster().oracle
    }

    pub(super) fn replication(&mut self) -> &mut Replication {
        self.world.replication()
    }

    /// Returns the departure count at which a node's handover has completed.
    pub(super) fn handed_over_at(&self, node: usize) -> Option<u64> {
        let engine = &self.host(node)?.engine;
        engine.has_handed_over().then(|| self.first_departures + engine.epoch().0 - 1)
    }

    pub(super) fn usage(&self, node: usize) -> Usage {
        let Some(Host { engine, .. }) = self.host(node) else { return Usage::default() };
        let retained = engine.pages().filter(|held| engine.must_retain(held.page)).count();
        Usage {
            retained_bytes: (retained * PAGE_BYTES) as u64,
            handover_bytes: (engine.to_hand_over().count() * PAGE_BYTES) as u64,
        }
    }
}
