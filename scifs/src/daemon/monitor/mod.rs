//! Samples the whole cluster for `scifs top` and `scifs dashboard`. Nothing runs while no client asks.
//!
//! The local daemon sends one query to each member and waits briefly. It needs neither a quorum nor the
//! mount, so a sample shows failures instead of waiting for them.
//!
//! - `member`: the queries, and how a member answers them.
//! - `locks`, `browse`: combine the answers.
//! - `paths`: names the files that the user may read.

mod browse;
mod limits;
mod locks;
mod member;
mod paths;
mod throttle;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use scifs_control::reports::browse::{Files, Selection};
use scifs_control::reports::damage::DamageDetail;
use scifs_control::reports::sample::{
    Access, ClusterState, FileActivity, HotFile, Lock, NodeInfo, NodeSample, NodeState, Sample, SlowPathRow,
};
use scifs_control::reports::status::ReplicationTotals;
use scios::WorkerPool;
use scios::cluster::{Member, View};
use scios::node::Node;
use scios::rpc::{Responder, Rpc};

use self::limits::{
    LOCK_ROWS_MAX, MEMBER_LOCKS_MAX, PAUSE_WAIT_MAX, QUEUED_QUERIES_MAX, REPLY_TIMEOUT, SLOW_MAPPINGS_MAX,
};
use self::member::{MapQuery, MemberQuery, MemberSample, SampleQuery};
use self::paths::{Paths, Viewer};
use self::throttle::Throttle;
use super::damage;
use crate::checkpoint::cut::Credentials;
use crate::namespace::Inode;
use crate::services::{NodeServices, Services};

/// Gathers samples for local clients, and answers the queries of other members.
#[derive(Debug)]
pub struct Monitor {
    service: OnceLock<Weak<NodeServices>>,
    /// Keeps queries off the receive threads.
    pool: WorkerPool,
    paths: Mutex<Paths>,
    /// Counting these visits every extent, so a large file system gets an earlier result.
    replication: Mutex<(Throttle, ReplicationTotals)>,
    unavailable_pages: Mutex<(Throttle, u64)>,
    job_reporter: OnceLock<JobReporter>,
}

struct JobReporter(Box<dyn Fn() -> Option<String> + Send + Sync>);

impl fmt::Debug for JobReporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JobReporter")
    }
}

impl Monitor {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            service: OnceLock::new(),
            pool: WorkerPool::new("monitor", 1, QUEUED_QUERIES_MAX),
            paths: Mutex::default(),
            replication: Mutex::default(),
            unavailable_pages: Mutex::default(),
            job_reporter: OnceLock::new(),
        })
    }

    /// Adds a note to each sample of this node, if `reporter` returns one. It must not access the mount.
    pub fn report_job_with(&self, reporter: impl Fn() -> Option<String> + Send + Sync + 'static) {
        self.job_reporter.get_or_init(|| JobReporter(Box::new(reporter)));
    }

    /// Answers the queries that arrive at the endpoint of a new incarnation.
    pub(super) fn serve(self: &Arc<Self>, rpc: &Arc<Rpc>, service: &Arc<NodeServices>) {
        self.service.get_or_init(|| Arc::downgrade(service));
        rpc.serve(self, Self::respond::<SampleQuery>);
        rpc.serve(self, Self::respond::<MapQuery>);
    }

    /// Samples all members. Returns `None` while this node is rejoining.
    pub fn sample(&self, node: &Node, user: Credentials, access: Access) -> Option<Sample> {
        let services = self.services()?;
        let replies = query_all(self, &services, &SampleQuery);
        let status = node.status();
        let answers = replies.iter().filter_map(|(member, reply)| Some((&*member.name, reply.as_ref()?)));
        let answers: Vec<_> = answers.collect();
        let files = self.file_activity(&viewer(&services, user, access), &answers);
        let view = services.cluster.view();
        let stalled_links = stalled_links(&view, &answers);

        let (throttle, replication) = &mut *self.replication.lock();
        throttle.run(|| *replication = services.namespace.read(|namespace| namespace.replicas().totals()));
        let (throttle, unavailable_pages) = &mut *self.unavailable_pages.lock();
        if view.absent.is_empty() {
            *unavailable_pages = 0;
        } else if answers.len() == replies.len() {
            let count = || damage::report(&services, DamageDetail::Count).unavailable_pages;
            throttle.run(|| *unavailable_pages = count());
        }

        let mut nodes = Vec::new();
        for (Member { number, name, address, leaving, .. }, reply) in replies {
            let role = status.members.iter().find(|member| member.number == number);
            let (votes, leads) = role.map(|role| (role.votes, role.leads)).unwrap_or_default();
            let state = match (&reply, leaving) {
                (None, _) => NodeState::Silent,
                (_, true) => NodeState::Leaving,
                (_, false) => NodeState::Up,
            };
            let node = NodeInfo { number, name, address, state, votes, leads };
            let (counters, job_note) = reply.map(|reply| (reply.counters, reply.job_note)).unzip();
            nodes.push(NodeSample { node, counters, job_note: job_note.filter(|note| !note.is_empty()) });
        }
        for absent in view.absent.iter().rev() {
            // A node that was restarted replaces its predecessor. A default name changes with each start.
            if nodes
                .iter()
                .all(|known| known.node.name != absent.name && known.node.address != absent.address)
            {
                let number = absent.number;
                let name = absent.name.clone();
                let address = absent.address.clone();
                let node =
                    NodeInfo { number, name, address, state: NodeState::Failed, votes: false, leads: false };
                nodes.push(NodeSample { node, counters: None, job_note: None });
            }
        }
        nodes.sort_by_cached_key(|sample| name_order(&sample.node.name));
        let cluster = ClusterState {
            no_quorum: status.no_quorum,
            failures_tolerated: status.failures_tolerated,
            replication: *replication,
            unavailable_pages: *unavailable_pages,
            checkpoints: services.checkpoint_health(),
            stalled_links,
        };
        Some(Sample { nodes, cluster, files })
    }

    /// Lists a directory and maps a file. Returns `None` while this node is rejoining.
    pub fn browse(&self, user: Credentials, access: Access, selection: Selection) -> Option<Files> {
        let services = self.services()?;
        Some(browse::collect(
            self,
            &services,
            &viewer(&services, user, access),
            &mut self.paths.lock(),
            selection,
        ))
    }

    /// Returns those of the inodes that a user may read and reach by a path. Blocks briefly.
    pub fn readable(&self, user: Credentials, inodes: BTreeSet<Inode>) -> BTreeSet<Inode> {
        let Some(services) = self.services() else { return BTreeSet::new() };
        if !inodes.is_empty() {
            let pause = self.paths.lock().pause_left();
            std::thread::sleep(pause.min(PAUSE_WAIT_MAX));
        }
        self.paths.lock().find(&viewer(&services, user, Access::Readable), inodes).into_keys().collect()
    }

    fn file_activity(&self, viewer: &Viewer<'_>, members: &[(&str, &MemberSample)]) -> FileActivity {
        // The members contend for the same pages, so their counts must not be added.
        let hot =
            member::contention_by_file(members.iter().flat_map(|(_, sample)| sample.hot.clone()), u64::max);
        let mut locks = locks::rows(members);
        let is_full = |sample: &MemberSample| sample.locks.len().max(sample.waits.len()) == MEMBER_LOCKS_MAX;
        let locks_truncated =
            locks.len() > LOCK_ROWS_MAX || members.iter().any(|(_, sample)| is_full(sample));
        locks.truncate(LOCK_ROWS_MAX);

        let mut slow_path = slow_path_rows(members);

        let mut inodes: BTreeSet<_> = hot.iter().map(|(inode, _)| *inode).collect();
        inodes.extend(locks.iter().filter_map(|row| row.inode));
        inodes.extend(slow_path.iter().map(|row| row.mapping.inode));
        let paths = self.paths.lock().find(viewer, inodes);
        let rows = hot.len() + locks.len() + slow_path.len();
        let hot_file = |(inode, contention)| HotFile { inode, path: paths.get(&inode).cloned(), contention };
        let mut hot_files: Vec<_> = hot.into_iter().map(hot_file).collect();
        for row in locks.iter_mut() {
            row.path = row.inode.and_then(|inode| paths.get(&inode).cloned());
        }
        for row in &mut slow_path {
            row.path = paths.get(&row.mapping.inode).cloned();
        }
        if let Some(user) = &viewer.user {
            slow_path.retain(|row| row.path.is_some());
            hot_files.retain(|file| file.path.is_some());
            locks.retain(|row| match row.lock {
                Lock::NamedBarrier { uid, .. } => uid == user.uid,
                _ => row.path.is_some(),
            });
        }
        let rows_hidden = rows - hot_files.len() - locks.len() - slow_path.len();
        FileActivity { hot_files, locks, locks_truncated, slow_path, rows_hidden }
    }

    fn services(&self) -> Option<Arc<Services>> {
        self.service.get()?.upgrade()?.current()
    }

    fn respond<Q: MemberQuery>(self: &Arc<Self>, query: Q, responder: Responder<Q>) {
        let Some(services) = self.services() else { return responder.fail("it is still joining") };
        let monitor = Arc::clone(self);
        responder.reply_from(&self.pool, move || query.evaluate(&monitor, &services));
    }
}

fn stalled_links(view: &View, members: &[(&str, &MemberSample)]) -> BTreeSet<[String; 2]> {
    let absent = view.absent.iter().map(|absent| (&absent.address, &absent.name));
    let names: BTreeMap<_, _> =
        absent.chain(view.members().map(|member| (&member.address, &member.name))).collect();
    let mut links = BTreeSet::new();
    for &(member, sample) in members {
        for address in &sample.stalled_peers {
            // A node that has never been able to join has no name here.
            let mut ends = [member.to_owned(), names.get(address).copied().unwrap_or(address).clone()];
            ends.sort();
            links.insert(ends);
        }
    }
    links
}

/// Lists the busiest mappings of all members, without their paths.
fn slow_path_rows(members: &[(&str, &MemberSample)]) -> Vec<SlowPathRow> {
    let mut rows = Vec::new();
    for &(node, sample) in members {
        for &mapping in &sample.slow {
            rows.push(SlowPathRow { node: node.into(), path: None, mapping });
        }
    }
    rows.sort_by_key(|row| std::cmp::Reverse(row.mapping.faults));
    rows.truncate(SLOW_MAPPINGS_MAX);
    rows
}

fn viewer(services: &Services, user: Credentials, access: Access) -> Viewer<'_> {
    let reads_all = user.uid == 0 && access == Access::All;
    Viewer { namespace: &services.namespace, user: (!reads_all).then_some(user) }
}

/// Returns a key that sorts n2 before n10.
fn name_order(name: &str) -> (String, usize, String) {
    (name.trim_end_matches(|c: char| c.is_ascii_digit()).into(), name.len(), name.into())
}

/// Returns all members, each with its reply if that came in time.
fn query_all<Q: MemberQuery>(
    monitor: &Monitor,
    services: &Services,
    query: &Q,
) -> Vec<(Member, Option<Q::Reply>)> {
    let view = services.cluster.view();
    let mut replies =
        BTreeMap::from([(services.cluster.status().id, Some(query.evaluate(monitor, services)))]);
    replies.extend(services.peers.query(query, &[], REPLY_TIMEOUT));
    view.members().map(|member| (member.clone(), replies.remove(&member.id).flatten())).collect()
}
