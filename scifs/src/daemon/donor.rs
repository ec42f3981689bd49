//! A cluster member that donates memory, stores pages for other nodes and may vote. A mount is built on top
//! of one.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use scifs_control::options::StateConfig;
use scifs_control::reports::damage::{DamageDetail, DamageReport, MemberScrub};
use scifs_control::reports::hot::HotReport;
use scifs_control::reports::status::ReplicationTotals;
use scios::cluster::Address;
use scios::node::{Node, NodeConfig};

use super::checkpointer::Checkpointer;
use super::damage;
use super::hooks::{DaemonHooks, ServiceConfig};
use super::monitor::Monitor;
use super::resize::{ResizeError, resize};
use super::startup::Startup;
use super::state_dir::{StateDir, StateError, unrestored_root, wait_for_restore};
use super::{Departure, StartError, spill_dir};
use crate::checkpoint::cut::ClusterSource;
use crate::checkpoint::image::{Image, ImageError};
use crate::gateway::Gateway;
use crate::namespace::{RootAttrs, Time};
use crate::peers::FOUNDER;
use crate::services::NodeServices;
use crate::services::hot;
use crate::user_map;

/// The request timeout as a multiple of the failure timeout. Long enough to elect a new leader.
const REQUEST_TIMEOUT_FACTOR: u32 = 5;

/// The root directory of a new cluster is world-writable and sticky, like `/tmp`.
const ROOT_MODE: u32 = 0o1777;

/// A running cluster member. Dropping it without running its [`Departure`] looks like a crash to its peers.
#[derive(Debug)]
pub struct Donor {
    node: Arc<Node>,
    hooks: Arc<DaemonHooks>,
    departure: Arc<Departure>,
    cut_source: ClusterSource,
}

impl Donor {
    /// Joins or creates the cluster, and waits until it has restored its checkpoint, if there is one.
    pub fn start(
        config: NodeConfig,
        state: Option<StateConfig>,
        spill_dir: Option<&Path>,
        startup: &Arc<Startup>,
    ) -> Result<Self, StartError> {
        Self::start_with(config, state, spill_dir, ServiceConfig::default(), startup)
    }

    /// Starts a node that will serve a mount.
    pub(super) fn start_with(
        mut config: NodeConfig,
        state: Option<StateConfig>,
        spill_dir: Option<&Path>,
        service_config: ServiceConfig,
        startup: &Arc<Startup>,
    ) -> Result<Self, StartError> {
        let spill = spill_dir.map(spill_dir::create_file).transpose()?;
        let dir = state.map(|state| StateDir::open(state, config.join.is_empty())).transpose()?;
        let image = dir.as_ref().map(StateDir::latest).transpose()?.flatten();
        if let Some(dir) = &dir {
            let last = dir.last_cluster()?;
            config.founding.remembered = last.members;
            config.founding.saved = image.as_ref().and_then(|image| image.save_point(last.ended));
            config.founding.data = image.as_ref().map(Image::version).unwrap_or_default();
        }
        let root_attrs = image.as_ref().map_or_else(empty_root, unrestored_root);
        let donor = Self::join(config, root_attrs, service_config, startup)?;
        startup.on_joined(donor.node.incarnation().address());
        donor.warn_if_founded_alone(startup);
        if let Some(file) = spill {
            donor.node.memory().set_spill(file, donor.node.registry());
        }
        let service = donor.service()?;
        let timeout = donor.node.config().failure_timeout;
        let resumed = dir.as_ref().map_or(Ok(()), |dir| {
            let services = service.current().ok_or(StateError::NotServing)?;
            dir.resume(image.as_ref(), &services, timeout)
        });
        if let Err(StateError::Image(
            ImageError::Foreign(_) | ImageError::Diverged(_) | ImageError::Unordered(_),
        )) = resumed
        {
            donor.hooks.shutdown.connect(&donor.departure, None);
            donor.departure.run(|| {});
        }
        resumed?;
        if let Some(dir) = &dir {
            donor.hooks.roster.keep_in(&dir.config.dir).map_err(|error| dir.failed(error))?;
        }
        let last = image.map(|image| image.summary());
        wait_for_restore(service, timeout)?;
        let checkpointer = dir.map(|dir| Checkpointer::start(dir, last, donor.cut_source())).transpose()?;
        donor.hooks.shutdown.connect(&donor.departure, checkpointer);
        Ok(donor)
    }

    /// Warns a founder without `join=` that its former members on loopback, which it did not wait for, may
    /// have newer data.
    fn warn_if_founded_alone(&self, startup: &Startup) {
        let config = self.node.config();
        let mut former = config.founding.remembered.clone();
        former.retain(|address| Address::new(address).is_loopback());
        if config.join.is_empty() && !former.is_empty() && self.node.status().number == Some(FOUNDER) {
            startup.report(&format!(
                "starting from this node's checkpoint, although its cluster last also ran on {}, which may \
                 have a newer one; list all nodes in join= to start from the newest",
                former.join(", ")
            ));
        }
    }

    fn join(
        config: NodeConfig,
        root_attrs: RootAttrs,
        service_config: ServiceConfig,
        startup: &Arc<Startup>,
    ) -> Result<Self, StartError> {
        let timeout = config.failure_timeout * REQUEST_TIMEOUT_FACTOR;
        let gateway = Gateway::new(Duration::from_micros(config.spin_us));
        let hooks = DaemonHooks::new(root_attrs, timeout, service_config, startup, gateway);
        let node_hooks = Arc::clone(&hooks);
        let node = Arc::new(Node::start(config, node_hooks)?);
        hooks.wait_until_ready(node.config().failure_timeout);
        let departure = Arc::new(Departure::new(&node, &hooks));
        hooks.drain.set_departure(&departure);
        let not_started = || StartError::Services(hooks.startup_error().unwrap_or_default());
        let cut_source = ClusterSource::new(hooks.cuts().ok_or_else(not_started)?);
        let donor = Self { departure, node, hooks, cut_source };
        match donor.hooks.startup_error() {
            None => Ok(donor),
            Some(reason) => Err(StartError::Services(reason)),
        }
    }

    pub fn node(&self) -> &Arc<Node> {
        &self.node
    }

    pub fn departure(&self) -> &Departure {
        &self.departure
    }

    /// Returns the source of the cuts that this node coordinates. It may outlive the node.
    pub fn cut_source(&self) -> ClusterSource {
        self.cut_source.clone()
    }

    fn service(&self) -> Result<&NodeServices, StartError> {
        self.hooks.service().ok_or_else(|| StartError::Services("service not started".into()))
    }

    /// Asks all members for their unavailable pages. Returns `None` while this node is rejoining.
    pub fn damage(&self, detail: DamageDetail) -> Option<DamageReport> {
        Some(damage::report(&*self.hooks.service()?.current()?, detail))
    }

    /// Asks all members about their scrubs, or to `start` one. Returns `None` while this node is rejoining.
    pub fn scrub(&self, start: bool) -> Option<Vec<MemberScrub>> {
        Some(damage::scrubs(&*self.hooks.service()?.current()?, start))
    }

    /// Asks all members for their most contended pages. Returns `None` while this node is rejoining.
    pub fn hot(&self, reset: bool) -> Option<HotReport> {
        Some(hot::report(&*self.hooks.service()?.current()?, reset))
    }

    /// Starts to change the memory that this node donates.
    pub fn resize(&self, bytes: u64) -> Result<(), ResizeError> {
        let services = self.hooks.service().and_then(NodeServices::current);
        resize(&*services.ok_or(ResizeError::Rejoining)?, bytes)
    }

    pub fn monitor(&self) -> &Monitor {
        &self.hooks.monitor
    }

    /// Returns what is under-replicated, according to the local namespace replica, unless the node is
    /// rejoining.
    pub fn replication(&self) -> Option<ReplicationTotals> {
        Some(self.hooks.service()?.current()?.namespace.read(|namespace| namespace.replicas().totals()))
    }

    pub(super) fn lease_until(&self) -> scios::Nanos {
        self.hooks
            .service()
            .and_then(|service| Some(service.current()?.cluster.lease_until()))
            .unwrap_or_default()
    }
}

impl Drop for Donor {
    fn drop(&mut self) {
        if let Some(checkpointer) = self.hooks.shutdown.checkpointer() {
            checkpointer.stop();
        }
        if let Some(service) = self.hooks.service() {
            service.shutdown();
        }
    }
}

fn empty_root() -> RootAttrs {
    let uid = user_map::uid(rustix::process::getuid().as_raw());
    let gid = user_map::gid(rustix::process::getgid().as_raw());
    RootAttrs { uid, gid, mode: ROOT_MODE, now: Time::now() }
}
