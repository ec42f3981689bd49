//! Collects the answers that tell a starting node whether a cluster exists, and who founds one otherwise.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::NodeId;
use crate::cluster::api::Config;
use crate::cluster::context::Context;
use crate::cluster::discovery::{
    Address, Affiliation, Answer, DataVersion, Discovery, Inquiry, Obstacle, Rank, Seed, SeedKind,
};
use crate::limits::SEEDS_MAX;
use crate::verbs::ConnectError;

/// What the answers so far allow a node to do, unless it has found a cluster that admits it.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict<'a> {
    /// A cluster exists.
    Closed { member: &'a Address, obstacle: Obstacle },
    /// These nodes have not answered, so a cluster may exist.
    Silent(Vec<&'a Address>),
    /// This node has been declared dead, but no attempt to connect to it has failed yet.
    PresumedDead(&'a Address),
    /// There is no cluster, and this node is to found it.
    Found,
    /// There is no cluster, and another node is to found it.
    Outranked(&'a Address),
    /// There is no cluster, and no node may found one.
    NoCandidate,
}

#[derive(Debug)]
pub(super) struct Census {
    address: Address,
    /// Present if this node may found a cluster.
    rank: Option<Rank>,
    /// The configured seeds, and the candidates and members that this node has heard from.
    seeds: Vec<Seed>,
    /// The latest answer of each connected peer.
    answers: BTreeMap<NodeId, Answer>,
    /// The latest failure to connect, by address.
    failures: BTreeMap<String, ConnectError>,
    /// Rises whenever this node learns something new. Answers of the current round thus confirm that all
    /// earlier ones held at the same time.
    round: u64,
}

impl Census {
    pub(super) fn new(config: &Config) -> Self {
        let discovery = &config.discovery;
        let mut census = Self {
            address: config.address.clone(),
            rank: if config.is_client { None } else { rank(&config.address, discovery) },
            seeds: Vec::new(),
            answers: BTreeMap::new(),
            failures: BTreeMap::new(),
            round: 0,
        };
        for address in &discovery.dead {
            census.add_seed(address, SeedKind::Dead);
        }
        for address in &discovery.listed {
            census.add_seed(address, SeedKind::Required);
        }
        for address in &discovery.remembered {
            // A member that has stopped may have been replaced by one that this node has never seen, so a
            // refused connection does not show that the cluster is gone. Loopback ports are usually
            // ephemeral, and no node would ever answer on them.
            let kind = if address.is_loopback() { SeedKind::Optional } else { SeedKind::Required };
            census.add_seed(address, kind);
        }
        census
    }

    fn add_seed(&mut self, address: &Address, kind: SeedKind) {
        let is_known = self.seeds.iter().any(|seed| seed.address.is_same(address));
        if !is_known && self.seeds.len() < SEEDS_MAX {
            self.seeds.push(Seed { address: address.clone(), kind });
            self.round += 1;
        }
    }

    pub(super) fn round(&self) -> u64 {
        self.round
    }

    pub(super) fn is_candidate(&self) -> bool {
        self.rank.is_some()
    }

    pub(super) fn inquiry(&self, cx: &Context) -> Inquiry {
        Inquiry {
            round: self.round,
            candidate: self.is_candidate().then(|| self.address.clone()),
            former_cluster: cx.config().discovery.former_cluster,
            saved: cx.config().discovery.saved,
        }
    }

    /// Records an inquiry and returns the answer of a node that is in no cluster.
    pub(super) fn on_inquiry(&mut self, inquiry: &Inquiry) -> Affiliation {
        // The sender may found a cluster on the strength of this answer, so nobody may overlook it later.
        if let Some(candidate) = &inquiry.candidate {
            self.add_seed(candidate, SeedKind::Optional);
        }
        Affiliation::Free { rank: self.rank, seeds: self.seeds.clone() }
    }

    pub(super) fn on_answer(&mut self, from: NodeId, answer: Answer) {
        if !matches!(answer.affiliation, Affiliation::Free { rank: None, .. }) {
            self.add_seed(&answer.address, SeedKind::Optional);
        }
        if self.answers.get(&from).is_none_or(|old| old.affiliation != answer.affiliation) {
            self.round += 1;
        }
        self.answers.insert(from, answer);
    }

    pub(super) fn on_disconnected(&mut self, peer: NodeId) {
        self.answers.remove(&peer);
        // The peer's address may have refused connections before the peer started.
        self.failures.clear();
        self.round += 1;
    }

    pub(super) fn on_connect_failed(&mut self, address: String, error: ConnectError) {
        if self.failures.get(&address) != Some(&error) {
            self.failures.insert(address, error);
            self.round += 1;
        }
    }

    pub(super) fn failure(&self, address: &Address) -> Option<&ConnectError> {
        self.failures.get(&address.text)
    }

    /// Returns the members that would propose this node's admission, each with its cluster.
    pub(super) fn open_members(&self) -> impl Iterator<Item = (NodeId, u64)> {
        self.answers.iter().filter_map(|(peer, answer)| match answer.affiliation {
            Affiliation::Open { cluster } => Some((*peer, cluster)),
            _ => None,
        })
    }

    /// Returns whether another node that may found a cluster has answered.
    pub(super) fn knows_candidate(&self) -> bool {
        self.rivals().next().is_some()
    }

    fn rivals(&self) -> impl Iterator<Item = (Rank, &Address)> {
        self.answers.values().filter_map(|answer| match answer.affiliation {
            Affiliation::Free { rank, .. } => Some((rank?, &answer.address)),
            _ => None,
        })
    }

    /// Returns whether every connected peer has answered since this node last learned something new.
    pub(super) fn is_confirmed(&self, cx: &Context) -> bool {
        let is_current = |peer| self.answers.get(peer).is_some_and(|answer| answer.round == self.round);
        cx.connected().iter().all(is_current)
    }

    /// Returns the seeds of this node and of those that have answered, except the nodes themselves.
    pub(super) fn unanswered(&self) -> Vec<&Seed> {
        let mut all: Vec<&Seed> = self.seeds.iter().collect();
        for answer in self.answers.values() {
            if let Affiliation::Free { seeds, .. } = &answer.affiliation {
                all.extend(seeds);
            }
        }
        // Of the seeds with one spelling, the strongest kind and the best resolution count.
        all.sort_by_key(|seed| (&seed.address.text, Reverse(seed.kind), seed.address.resolved.is_empty()));
        let mut unanswered = Vec::new();
        for spellings in all.chunk_by(|a, b| a.address.text == b.address.text) {
            let is_at = |node: &Address| spellings.iter().any(|seed| seed.address.is_same(node));
            if !is_at(&self.address) && !self.answers.values().any(|answer| is_at(&answer.address)) {
                unanswered.push(spellings[0]);
            }
        }
        unanswered
    }

    pub(super) fn verdict(&self) -> Verdict<'_> {
        for answer in self.answers.values() {
            let obstacle = match answer.affiliation {
                Affiliation::Free { .. } => continue,
                Affiliation::Open { .. } => Obstacle::Joining,
                Affiliation::Closed(obstacle) => obstacle,
            };
            return Verdict::Closed { member: &answer.address, obstacle };
        }
        let unanswered = self.unanswered();
        let (dead, undeclared): (Vec<&Seed>, Vec<&Seed>) =
            unanswered.iter().partition(|seed| is_declared_dead(seed, &unanswered));
        let silent: Vec<_> =
            undeclared.iter().filter(|seed| !self.is_excused(seed)).map(|seed| &seed.address).collect();
        if !silent.is_empty() {
            return Verdict::Silent(silent);
        }
        if let Some(seed) = dead.iter().find(|seed| self.failure(&seed.address).is_none()) {
            return Verdict::PresumedDead(&seed.address);
        }
        let candidates = self.rivals().chain(self.rank.map(|rank| (rank, &self.address)));
        match candidates.max_by_key(|(rank, address)| (*rank, Reverse(&address.text))) {
            Some((_, address)) if *address == self.address => Verdict::Found,
            Some((_, address)) => Verdict::Outranked(address),
            None => Verdict::NoCandidate,
        }
    }

    /// Returns whether a cluster may be founded without an answer from `seed`, although it may be alive.
    fn is_excused(&self, seed: &Seed) -> bool {
        let Some(failure) = self.failure(&seed.address) else { return false };
        let no_node_listens = match failure {
            ConnectError::Refused { .. } | ConnectError::NotSciFs { .. } => true,
            // A node of another user has been given the port. Elsewhere, this node's secret may be wrong.
            ConnectError::WrongSecret { .. } => seed.address.is_loopback(),
            _ => false,
        };
        seed.kind == SeedKind::Optional && no_node_listens
    }
}

/// Returns whether any node has declared the seed dead, under any spelling of its address.
fn is_declared_dead(seed: &Seed, all: &[&Seed]) -> bool {
    all.iter().any(|other| other.kind == SeedKind::Dead && other.address.is_same(&seed.address))
}

/// Returns the rank of a node that may found a cluster.
fn rank(own: &Address, discovery: &Discovery) -> Option<Rank> {
    let Discovery { listed, data, .. } = discovery;
    let is_first = listed.first().is_none_or(|first| first.is_same(own));
    let is_listed = listed.iter().any(|address| address.is_same(own));
    // A list of only this node says nothing about where its cluster may be running.
    let lists_others = listed.iter().any(|address| !address.is_same(own));
    let has_data = *data != DataVersion::default();
    let may_found = listed.is_empty() || (lists_others && (is_listed || has_data));
    (may_found && discovery.former_cluster.is_none()).then_some(Rank { data: *data, is_first })
}
