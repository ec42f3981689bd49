//! The services of one incarnation: namespace client, pager, replication, locks and futexes.
//!
//! An incarnation lasts from joining the cluster until leaving or being expelled. A node that rejoins starts
//! a new one, which takes over only its data (`rejoin.rs`).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use scios::cluster::{StateMachine, View};
use scios::memory::{Memory, MemoryError};
use scios::metrics::Registry;
use scios::node::{AnyCluster, IncarnationContext};

use super::cluster_link::ClusterLink;
use super::transport::PeerTransport;
use crate::namespace::{NamespaceClient, Observer, RootAttrs};
use crate::pager::{FileTable, Pager, PagerConfig};
use crate::peers::{Inbox, MemberNo, NodeView, Peers, Recipient};
use crate::replication::Replicator;
use crate::services::{Frontend, Mappers, Services};
use crate::sync::futex::Futexes;
use crate::sync::locks::{LocalLock, Locks};
use crate::sync::messages::Messages;

/// The services of one incarnation. Created before its RPC endpoint starts.
pub(super) struct IncarnationServices {
    namespace: Arc<NamespaceClient>,
    pager: Arc<Pager>,
    replicator: Arc<Replicator>,
    memory: Arc<Memory>,
    link: Arc<ClusterLink>,
    peers: Arc<Peers>,
    lock_inbox: Arc<Inbox<Locks>>,
    futex_inbox: Arc<Inbox<Futexes>>,
    message_inbox: Arc<Inbox<Messages>>,
    registry: Arc<Registry>,
    me: scios::NodeId,
    services: OnceLock<Arc<Services>>,
    /// Set when the first lease starts the last step of the join.
    has_served: AtomicBool,
    /// Set once all services have applied a view in which this member is ready.
    ready: AtomicBool,
    ended: AtomicBool,
}

impl IncarnationServices {
    /// Creates the services and registers them with the RPC endpoint.
    pub(super) fn new(
        context: &IncarnationContext<'_>,
        files: &Arc<FileTable>,
        mappers: Mappers,
        observer: Arc<dyn Observer>,
        (root_attrs, timeout): (&RootAttrs, Duration),
    ) -> Result<Self, MemoryError> {
        let link = Arc::new(ClusterLink::new(context.rpc));
        let peers = Peers::new(context.rpc, Arc::clone(&link) as _);
        let Mappers { page_cache, processes } = mappers;
        let config = PagerConfig::new(&peers, files, page_cache);
        let namespace = NamespaceClient::new(context.rpc, root_attrs, timeout, observer);
        let replicas = Arc::clone(&namespace) as _;
        let pager = Pager::new(PagerConfig { processes, replicas, isolation_timeout: timeout, ..config })?;
        pager.register_metrics(context.registry);
        crate::expiry::register_metrics(context.registry);
        let replicator = Replicator::new(&pager, &namespace, context.registry);
        Ok(Self {
            namespace,
            pager,
            replicator,
            memory: Arc::clone(context.memory),
            link,
            lock_inbox: Inbox::new(&peers),
            futex_inbox: Inbox::new(&peers),
            message_inbox: Inbox::new(&peers),
            peers,
            registry: Arc::clone(context.registry),
            me: context.id,
            services: OnceLock::new(),
            has_served: AtomicBool::new(false),
            ready: AtomicBool::new(false),
            ended: AtomicBool::new(false),
        })
    }

    pub(super) fn machine(&self) -> Box<dyn StateMachine> {
        self.namespace.machine()
    }

    /// Connects the services to the cluster and returns them.
    pub(super) fn set_cluster(&self, cluster: &Arc<AnyCluster>) -> Arc<Services> {
        self.namespace.set_cluster(cluster);
        self.link.set_cluster(cluster);
        let services =
            Services::new(cluster, &self.memory, &self.peers, &self.namespace, &self.pager, &self.replicator);
        Arc::clone(self.services.get_or_init(|| Arc::new(services)))
    }

    /// Applies a new membership view. The first view that includes this node starts the lock and futex
    /// services, which need its member number.
    pub(super) fn on_view(&self, view: &View, frontend: &dyn Frontend) {
        for member in view.contributors() {
            self.pager.free_memory().add_member(member.number, member.memory);
        }
        let ready = view.member(self.me).is_some_and(|member| member.ready);
        let epoch = view.epoch.0;
        let view = NodeView::of(view);
        self.pager.lifecycle().apply_view(&view);
        self.replicator.on_view();
        let Some(me) = view.members.iter().find(|member| member.node == self.me) else { return };
        let Some(services) = self.services.get() else { return };
        let me = MemberNo(me.number);
        match services.locks.get() {
            Some(locks) => frontend.apply_lock_view(services, locks, view.to_engine()),
            None => self.start_locks(services, me, &view),
        }
        match services.futexes.get() {
            Some(futexes) => futexes.on_view(view.to_engine()),
            None => self.start_futexes(services, me, &view),
        }
        match services.messages.get() {
            Some(messages) => messages.on_view(view.to_engine()),
            None => self.start_messages(services, me, &view),
        }
        self.message_inbox.deliver_early();
        self.lock_inbox.deliver_early();
        self.futex_inbox.deliver_early();
        services.applied_view.store(epoch, Ordering::Release);
        self.ready.store(ready, Ordering::Release);
    }

    fn start_locks(&self, services: &Services, me: MemberNo, view: &NodeView) {
        let transport = self.transport(Locks::NAME);
        let locks = services.locks.get_or_init(|| Locks::new(me, view.to_engine(), transport));
        self.lock_inbox.attach(locks);
    }

    fn start_futexes(&self, services: &Services, me: MemberNo, view: &NodeView) {
        let transport = self.transport(Futexes::NAME);
        let futexes =
            services.futexes.get_or_init(|| Futexes::new(me, view.to_engine(), transport, &self.registry));
        self.futex_inbox.attach(futexes);
    }

    fn start_messages(&self, services: &Services, me: MemberNo, view: &NodeView) {
        let transport = self.transport(Messages::NAME);
        let messages =
            services.messages.get_or_init(|| Messages::new(me, view.to_engine(), transport, &self.registry));
        self.message_inbox.attach(messages);
    }

    fn transport(&self, service: &'static str) -> Arc<PeerTransport> {
        Arc::new(PeerTransport {
            service,
            peers: Arc::clone(&self.peers),
            link: Arc::clone(&self.link),
            pager: Arc::clone(&self.pager),
        })
    }

    pub(super) fn id(&self) -> scios::NodeId {
        self.me
    }

    /// Returns the services when the incarnation gets its first lease, and `None` for later ones.
    pub(super) fn on_lease(&self) -> Option<Arc<Services>> {
        let services = self.services.get()?;
        if self.has_served.swap(true, Ordering::AcqRel) {
            return None;
        }
        Some(Arc::clone(services))
    }

    pub(super) fn is_ready(&self) -> bool {
        self.ready.load(Ordering::Acquire)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    pub(super) fn replicator(&self) -> &Arc<Replicator> {
        &self.replicator
    }

    pub(super) fn pager(&self) -> &Arc<Pager> {
        &self.pager
    }

    /// Lists the locks that local processes hold, or held when the incarnation ended.
    pub(super) fn held_locks(&self) -> Vec<LocalLock> {
        let locks = self.services.get().and_then(|services| services.locks.get());
        locks.map(|locks| locks.held()).unwrap_or_default()
    }

    /// Fails all pending operations.
    pub(super) fn shutdown(&self) {
        self.ended.store(true, Ordering::Release);
        self.replicator.end();
        self.pager.lifecycle().end();
        self.namespace.end();
        if let Some(locks) = self.services.get().and_then(|services| services.locks.get()) {
            locks.shutdown();
        }
        if let Some(futexes) = self.services.get().and_then(|services| services.futexes.get()) {
            futexes.shutdown();
        }
        if let Some(messages) = self.services.get().and_then(|services| services.messages.get()) {
            messages.shutdown();
        }
    }
}
