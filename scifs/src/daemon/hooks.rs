//! Handles membership events: creates the services of each incarnation and routes requests to the current
//! one.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use scifs_control::options::REPLICATE_INTERVAL_DEFAULT;
use scios::Nanos;
use scios::cluster::{NullStateMachine, Standing, StateMachine, Termination, View};

use scios::metrics::Registry;
use scios::node::{AnyCluster, IncarnationContext, MembershipHooks};
use scios::timer::poll_until;
use scios::verbs::Guests;

use super::departure::Expulsions;
use super::drain::DrainService;
use super::incarnation::IncarnationServices;
use super::monitor::Monitor;
use super::rejoin::{History, POLL_INTERVAL};
use super::roster::Roster;
use super::shutdown::ShutdownService;
use super::startup::Startup;
use crate::checkpoint::cut::CutService;
use crate::gateway::Gateway;
use crate::namespace::RootAttrs;
use crate::pager::{FileTable, RetainedPages};
use crate::services::{Frontend, NoFrontend, NodeServices, NodeState};

/// Creates the front end of a node. That needs the node's memory, which exists only once it has started.
pub(super) type StartFrontend =
    Box<dyn Fn(&NodeState, &Arc<Gateway>) -> Result<Arc<dyn Frontend>, String> + Send + Sync>;

/// What distinguishes the services of a node with a mount. The default is for a node without one.
pub(super) struct ServiceConfig {
    /// How often changes to replicated files are flushed in the background.
    pub(super) replicate_interval: Duration,
    pub(super) start_frontend: StartFrontend,
}

impl Default for ServiceConfig {
    fn default() -> Self {
        Self {
            replicate_interval: REPLICATE_INTERVAL_DEFAULT,
            start_frontend: Box::new(|_, _| Ok(Arc::new(NoFrontend))),
        }
    }
}

/// Services that are created with the first incarnation and shared by all later ones.
struct SharedServices {
    service: Arc<NodeServices>,
    cuts: Arc<CutService>,
}

pub(super) struct DaemonHooks {
    root_attrs: RootAttrs,
    /// The timeout for namespace and pager requests.
    timeout: Duration,
    config: ServiceConfig,
    shared: OnceLock<SharedServices>,
    incarnations: Mutex<BTreeMap<u64, Arc<IncarnationServices>>>,
    /// The finished incarnation whose pages no later one has taken over yet.
    ended: Mutex<Option<Arc<IncarnationServices>>>,
    /// The pages between two incarnations.
    retained: Mutex<RetainedPages>,
    history: Arc<Mutex<History>>,
    /// The error from the last failed attempt to start an incarnation's services.
    startup_error: Mutex<Option<String>>,
    expulsions: Mutex<Expulsions>,
    startup: Arc<Startup>,
    gateway: Arc<Gateway>,
    pub(super) roster: Arc<Roster>,
    pub(super) drain: Arc<DrainService>,
    pub(super) monitor: Arc<Monitor>,
    pub(super) shutdown: Arc<ShutdownService>,
}

impl DaemonHooks {
    pub(super) fn new(
        root_attrs: RootAttrs,
        timeout: Duration,
        config: ServiceConfig,
        startup: &Arc<Startup>,
        gateway: Arc<Gateway>,
    ) -> Arc<Self> {
        Arc::new(Self {
            root_attrs,
            timeout,
            config,
            shared: OnceLock::new(),
            incarnations: Mutex::default(),
            ended: Mutex::default(),
            retained: Mutex::default(),
            history: Arc::default(),
            startup_error: Mutex::default(),
            expulsions: Mutex::default(),
            startup: Arc::clone(startup),
            gateway,
            roster: Arc::default(),
            drain: DrainService::new(),
            monitor: Monitor::new(),
            shutdown: Arc::default(),
        })
    }

    /// Blocks until the first incarnation is ready, has ended or has used up `timeout`.
    pub(super) fn wait_until_ready(&self, timeout: Duration) {
        poll_until(POLL_INTERVAL, timeout, || self.incarnation(0).is_none_or(|first| first.is_ready()));
    }

    pub(super) fn service(&self) -> Option<&NodeServices> {
        self.shared.get().map(|shared| &*shared.service)
    }

    pub(super) fn cuts(&self) -> Option<&Arc<CutService>> {
        self.shared.get().map(|shared| &shared.cuts)
    }

    pub(super) fn startup_error(&self) -> Option<String> {
        self.startup_error.lock().clone()
    }

    /// Returns the names of the members that were expelled since `start` and have not rejoined.
    pub(super) fn expelled_since(&self, start: Nanos, view: &View) -> Vec<String> {
        self.expulsions.lock().since(start, view)
    }

    fn shared(&self, context: &IncarnationContext<'_>) -> Result<&SharedServices, String> {
        if let Some(shared) = self.shared.get() {
            return Ok(shared);
        }
        let state = NodeState::new(context.memory, context.is_client);
        let frontend = (self.config.start_frontend)(&state, &self.gateway)?;
        self.gateway.attach(&state, context.registry);
        let service = NodeServices::start(state, frontend)
            .map_err(|error| format!("cannot start a thread: {error}"))?;
        let service = Arc::new(service);
        register_checkpoint_metrics(context.registry, &service);
        let cuts = CutService::new(&service);
        Ok(self.shared.get_or_init(|| SharedServices { service, cuts }))
    }

    fn start_incarnation(
        &self,
        context: &IncarnationContext<'_>,
    ) -> Result<Arc<IncarnationServices>, String> {
        let shared = self.shared(context)?;
        self.retire_ended(shared.service.files());
        let observer = shared.service.namespace_observer(context.number);
        let mappers = shared.service.frontend().on_start(context);
        context.rpc.serve(&self.shutdown, ShutdownService::on_step);
        context.rpc.serve(&self.drain, DrainService::on_step);
        shared.cuts.serve(context.rpc);
        self.gateway.serve(context.rpc);
        self.monitor.serve(context.rpc, &shared.service);
        let settings = (&self.root_attrs, self.timeout);
        let services = IncarnationServices::new(context, shared.service.files(), mappers, observer, settings)
            .map_err(|error| error.to_string())?;
        let node = Arc::downgrade(&shared.service);
        let has_fenced_users =
            Box::new(move |inode| node.upgrade().is_some_and(|node| node.frontend().has_fenced_users(inode)));
        services.replicator().start(self.config.replicate_interval, has_fenced_users).map_err(|error| {
            services.shutdown();
            format!("cannot start a thread: {error}")
        })?;
        Ok(Arc::new(services))
    }

    fn incarnation(&self, number: u64) -> Option<Arc<IncarnationServices>> {
        self.incarnations.lock().get(&number).map(Arc::clone)
    }

    /// Takes the data from an incarnation that has ended. Blocks until its mappings are revoked.
    fn retire_ended(&self, files: &FileTable) {
        // An attempt to join that failed at once has not reported its end.
        let failed = self.incarnations.lock().pop_first().map(|(_, incarnation)| incarnation);
        let ended = self.ended.lock().take();
        if let Some(ended) = ended.or(failed) {
            if let Some(service) = self.service() {
                let mut discarded = service.discard_lazy_stores(ended.pager(), &ended.held_locks());
                // A file with a write intent has got its error from the rollback.
                discarded.retain(|inode| !ended.pager().writes().needs_flush(*inode));
                self.history.lock().on_writes_discarded(discarded);
            }
            *self.retained.lock() = ended.pager().lifecycle().retire();
            self.history.lock().save_sizes(files, |inode| ended.pager().writes().needs_flush(inode));
        }
    }

    /// Completes a join in the background. After a rejoin, local requests resume only then.
    fn complete_join(&self, number: u64, incarnation: Arc<IncarnationServices>) {
        let Some(services) = incarnation.on_lease() else { return };
        let Some(shared) = self.shared.get() else { return };
        let history = Arc::clone(&self.history);
        let service = Arc::clone(&shared.service);
        let member = services.namespace.member();
        let saved = history.lock().clone();
        let activate = move || {
            history.lock().on_activated(member);
            service.activate_incarnation(number);
        };
        // The first incarnation has no pages to return, so its requests need not wait.
        let is_rejoin = number > 0;
        if !is_rejoin {
            activate();
        }
        let cluster = Arc::clone(&services.cluster);
        let timeout = self.timeout;
        let node = Arc::clone(&shared.service);
        let complete = move || {
            node.declare_open_files(&services);
            saved.complete_join(&services, || incarnation.is_ready() || incarnation.has_ended());
            if is_rejoin && !incarnation.has_ended() {
                activate();
            }
            // Until a new anchor is confirmed, a failure of the others would make holes unavailable.
            poll_until(POLL_INTERVAL, timeout, || incarnation.has_ended() || services.confirm_anchor());
        };
        if let Err(error) = std::thread::Builder::new().name("join".into()).spawn(complete) {
            tracing::error!(%error, "cannot start a thread to complete the join; joining again");
            cluster.abandon("cannot start a thread to complete the join");
        }
    }
}

fn register_checkpoint_metrics(registry: &Registry, service: &Arc<NodeServices>) {
    let service = Arc::downgrade(service);
    let help = "Members whose latest checkpoint failed, or 1 if the last member with state= is gone.";
    registry.observed_gauge("scifs_checkpoints_failing_count", help, &[], move || {
        let Some(services) = service.upgrade().and_then(|service| service.current()) else { return 0 };
        let health = services.checkpoint_health();
        health.errors.len() as i64 + i64::from(health.state_missing)
    });
}

impl fmt::Debug for DaemonHooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let incarnations: Vec<_> = self.incarnations.lock().keys().copied().collect();
        f.debug_struct("DaemonHooks").field("incarnations", &incarnations).finish_non_exhaustive()
    }
}

impl MembershipHooks for DaemonHooks {
    fn guests(&self) -> Option<Arc<dyn Guests>> {
        Some(Arc::clone(&self.gateway) as _)
    }

    fn on_start(&self, context: &IncarnationContext<'_>) -> Box<dyn StateMachine> {
        match self.start_incarnation(context) {
            Ok(incarnation) => {
                incarnation.pager().lifecycle().adopt(std::mem::take(&mut self.retained.lock()));
                let machine = incarnation.machine();
                self.incarnations.lock().insert(context.number, incarnation);
                machine
            }
            Err(reason) => {
                tracing::error!(reason, "cannot start the file system services");
                *self.startup_error.lock() = Some(reason);
                Box::new(NullStateMachine)
            }
        }
    }

    fn on_cluster(&self, number: u64, cluster: &Arc<AnyCluster>) {
        let (Some(incarnation), Some(service)) = (self.incarnation(number), self.service()) else { return };
        service.add_incarnation(number, incarnation.set_cluster(cluster));
    }

    fn on_waiting(&self, reason: &str) {
        self.startup.report(reason);
    }

    fn on_view(&self, number: u64, view: &Arc<View>) {
        if let (Some(incarnation), Some(service)) = (self.incarnation(number), self.service()) {
            self.expulsions.lock().on_view(Nanos::monotonic(), view);
            self.roster.on_view(incarnation.id(), view);
            if !self.history.lock().on_view(incarnation.id(), view) {
                tracing::warn!("this cluster has no record of this node's membership; discarding its pages");
                incarnation.pager().lifecycle().discard_adopted();
            }
            incarnation.on_view(view, service.frontend());
        }
    }

    fn on_standing(&self, number: u64, standing: Standing) {
        let Some(incarnation) = self.incarnation(number) else { return };
        if standing == Standing::Serving {
            incarnation.pager().lifecycle().serve();
            self.complete_join(number, incarnation);
        } else {
            // New requests are still accepted. They block until the lease is renewed or the incarnation ends.
            incarnation.pager().lifecycle().isolate();
        }
    }

    fn on_ended(&self, number: u64, reason: &Termination) {
        tracing::info!(number, ?reason, "incarnation ended");
        if let Some(service) = self.service() {
            service.remove_incarnation(number);
        }
        let mut incarnations = self.incarnations.lock();
        if let Some(incarnation) = incarnations.remove(&number) {
            incarnation.shutdown();
            if let Some(service) = self.service() {
                service.frontend().on_locks_lost(&incarnation.held_locks());
            }
            *self.ended.lock() = Some(incarnation);
        }
    }
}
