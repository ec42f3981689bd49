//! Handles membership events: creates the services of each incarnation and points the mount at the current
//! one.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use scios::cluster::{NullStateMachine, Standing, StateMachine, Termination, View};
use scios::memory::Memory;
use scios::node::{AnyCluster, IncarnationContext, MembershipHooks};

use super::expulsions::Expulsions;
use super::incarnation::IncarnationServices;
use crate::fuse::{FuseConfig, FuseService};
use crate::namespace::RootAttrs;
use crate::pager::{FileTable, ProcessMappings};
use crate::vm::{FastPath, Vm};

/// Services that are created with the first incarnation and shared by all later ones.
struct SharedServices {
    files: Arc<FileTable>,
    service: Arc<FuseService>,
    vm: Arc<Vm>,
}

pub(super) struct DaemonHooks {
    root_attrs: RootAttrs,
    /// The timeout for namespace and pager requests.
    timeout: Duration,
    config: FuseConfig,
    shared: OnceLock<SharedServices>,
    incarnations: Mutex<BTreeMap<u64, Arc<IncarnationServices>>>,
    /// Finished incarnations whose pages have not been freed yet.
    ended: Mutex<Vec<Arc<IncarnationServices>>>,
    /// The error from the last failed attempt to start an incarnation's services.
    startup_error: Mutex<Option<String>>,
    expulsions: Mutex<Expulsions>,
}

impl DaemonHooks {
    pub(super) fn new(root_attrs: RootAttrs, timeout: Duration, config: FuseConfig) -> Arc<Self> {
        let (shared, incarnations) = (OnceLock::new(), Mutex::default());
        let (ended, startup_error) = (Mutex::default(), Mutex::default());
        let expulsions = Mutex::default();
        Arc::new(Self { root_attrs, timeout, config, shared, incarnations, ended, startup_error, expulsions })
    }

    pub(super) fn service(&self) -> Option<&FuseService> {
        self.shared.get().map(|shared| &*shared.service)
    }

    pub(super) fn startup_error(&self) -> Option<String> {
        self.startup_error.lock().clone()
    }

    /// Returns the names of the members that were expelled since `start` and have not rejoined.
    pub(super) fn expelled_since(&self, start: Instant) -> Vec<String> {
        self.expulsions.lock().since(start)
    }

    fn shared(&self, memory: &Arc<Memory>) -> Result<&SharedServices, String> {
        if let Some(shared) = self.shared.get() {
            return Ok(shared);
        }
        let files = FileTable::new(memory);
        let service = FuseService::start(self.config, Arc::clone(&files))
            .map_err(|error| format!("cannot start a thread: {error}"))?;
        let vm = Vm::start(service.vm_host()).map_err(|error| error.to_string())?;
        service.set_fast_path(Arc::clone(&vm) as Arc<dyn FastPath>);
        let service = Arc::new(service);
        Ok(self.shared.get_or_init(|| SharedServices { files, service, vm }))
    }

    fn start_incarnation(
        &self,
        context: &IncarnationContext<'_>,
    ) -> Result<Arc<IncarnationServices>, String> {
        let shared = self.shared(context.memory)?;
        self.free_ended();
        let cache = shared.service.page_cache();
        let observer = shared.service.namespace_observer(context.number);
        let processes = Arc::clone(&shared.vm) as Arc<dyn ProcessMappings>;
        shared.vm.register_metrics(context.registry);
        let poll_hook: Weak<Vm> = Arc::downgrade(&shared.vm);
        context.rpc.fabric().set_poll_hook(poll_hook);
        IncarnationServices::new(
            context,
            &shared.files,
            (cache, processes),
            observer,
            (&self.root_attrs, self.timeout),
        )
        .map(Arc::new)
        .map_err(|error| error.to_string())
    }

    fn incarnation(&self, number: u64) -> Option<Arc<IncarnationServices>> {
        self.incarnations.lock().get(&number).map(Arc::clone)
    }

    /// Frees the pages of finished incarnations. Blocks on page cache invalidation.
    fn free_ended(&self) {
        let ended = std::mem::take(&mut *self.ended.lock());
        ended.iter().for_each(|incarnation| incarnation.pager().wipe());
    }
}

impl fmt::Debug for DaemonHooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let incarnations: Vec<_> = self.incarnations.lock().keys().copied().collect();
        f.debug_struct("DaemonHooks").field("incarnations", &incarnations).finish_non_exhaustive()
    }
}

impl MembershipHooks for DaemonHooks {
    fn on_start(&self, context: &IncarnationContext<'_>) -> Box<dyn StateMachine> {
        match self.start_incarnation(context) {
            Ok(incarnation) => {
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

    fn on_view(&self, number: u64, view: &Arc<View>) {
        if let Some(incarnation) = self.incarnation(number) {
            self.expulsions.lock().on_view(view);
            incarnation.on_view(view);
        }
    }

    fn on_standing(&self, number: u64, standing: Standing) {
        let (Some(incarnation), Some(service)) = (self.incarnation(number), self.service()) else { return };
        if standing == Standing::Serving {
            incarnation.pager().serve();
            service.activate_incarnation(number);
        } else {
            // New requests are still accepted. They block until the lease is renewed or the incarnation ends.
            incarnation.pager().isolate();
        }
    }

    fn on_ended(&self, number: u64, reason: &Termination) {
        tracing::info!(number, ?reason, "incarnation ended");
        if let Some(service) = self.service() {
            service.remove_incarnation(number);
        }
        if let Some(incarnation) = self.incarnations.lock().remove(&number) {
            let locked = incarnation.shutdown();
            if let Some(service) = self.service() {
                service.on_locks_lost(&locked);
            }
            self.ended.lock().push(incarnation);
        }
    }
}
