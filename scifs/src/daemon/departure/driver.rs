//! Drives the departure engine in a daemon. Every `async` method blocks its thread.

use std::io::ErrorKind;
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crossbeam_channel::Sender;
use parking_lot::{Condvar, Mutex};
use scifs_control::notify;
use scifs_control::reports::checkpoint::StateStatus;
use scifs_control::reports::departure::{LeaveOutcome, LeaveProgress};
use scifs_control::reports::shutdown::{ShutdownReply, ShutdownReport, ShutdownStep};
use scios::cluster::{ClusterNode, StateMachine, View};
use scios::node::Node;
use scios::{Nanos, NodeId};

use super::engine::Engine;
use super::host::{Host, MemberServices, Settings};
use crate::daemon::hooks::DaemonHooks;
use crate::pager::{Capacity, Usage};
use crate::peers::EPOCH_FIRST;
use crate::procedure::run_blocking;
use crate::replication::Outcome;
use crate::services::{NodeServices, Services};

/// How long a probe waits for an expelled member's machine. Silence counts as a sign that it may still run.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason for shutting down.
#[derive(Debug)]
pub enum StopReason {
    /// A signal, a `leave` request on the control socket, a drain or a shutdown of the cluster.
    Requested,
    Unmounted,
}

/// A node's departure. One thread runs it, while others observe or force it.
#[derive(Debug)]
pub struct Departure {
    engine: Engine<Driver>,
}

#[derive(Debug)]
struct Driver {
    node: Arc<Node>,
    hooks: Arc<DaemonHooks>,
    is_forced: Mutex<bool>,
    /// Wakes the departure when it is forced.
    forced: Condvar,
    /// Makes the main thread unmount and run the departure.
    stop: OnceLock<Sender<StopReason>>,
}

impl Departure {
    pub(in crate::daemon) fn new(node: &Arc<Node>, hooks: &Arc<DaemonHooks>) -> Self {
        let config = node.config();
        let settings = Settings {
            name: config.name.clone(),
            is_client: config.is_client,
            failure_timeout: config.failure_timeout,
        };
        let driver = Driver {
            node: Arc::clone(node),
            hooks: Arc::clone(hooks),
            is_forced: Mutex::new(false),
            forced: Condvar::new(),
            stop: OnceLock::new(),
        };
        Self { engine: Engine::new(driver, settings) }
    }

    /// Reports what would block a departure that the operator requested `elapsed` ago. Blocks.
    pub fn check(&self, elapsed: Duration) -> LeaveProgress {
        run_blocking(self.engine.check(Nanos::monotonic() - elapsed))
    }

    /// Reports what would block a drain, and how much it would move. Blocks.
    pub(in crate::daemon) fn check_drain(&self) -> LeaveProgress {
        run_blocking(self.engine.check_drain(Nanos::monotonic()))
    }

    /// Lets other members stop this node through `stop`, by a drain or a shutdown.
    pub fn allow_remote_stop(&self, stop: Sender<StopReason>) {
        self.engine.host().stop.get_or_init(|| stop);
    }

    /// Makes the node unmount and leave. Returns false if it is starting or already exiting.
    pub(in crate::daemon) fn request_stop(&self) -> bool {
        self.engine.host().request_stop()
    }

    pub(in crate::daemon) fn start_drain(&self) {
        self.engine.start_drain();
    }

    pub(in crate::daemon) fn on_step(&self, step: ShutdownStep, from: NodeId) -> Option<ShutdownReply> {
        self.engine.on_step(step, from)
    }

    /// Performs a step of a shutdown on all members. Blocks.
    pub fn run_on_all(&self, step: ShutdownStep) -> ShutdownReport {
        run_blocking(self.engine.host().run_on_all(step))
    }

    /// Returns the status of this node's checkpoints, if it has `state=`.
    pub fn state_status(&self) -> Option<StateStatus> {
        self.engine.host().state_status()
    }

    /// Returns the state of the departure, if it has started.
    pub fn progress(&self) -> Option<LeaveProgress> {
        self.engine.progress()
    }

    /// Lets the departure discard the pages that it cannot hand over.
    pub fn force(&self) {
        self.engine.force();
        let driver = self.engine.host();
        *driver.is_forced.lock() = true;
        driver.forced.notify_all();
    }

    /// Blocks until the node has left, however long that takes. Calls `on_blocked` before each wait.
    pub fn run(&self, on_blocked: impl FnMut()) -> LeaveOutcome {
        run_blocking(self.engine.run(on_blocked))
    }
}

impl Host for Driver {
    type Services = Arc<Services>;

    fn now(&self) -> Nanos {
        Nanos::monotonic()
    }

    async fn sleep(&self, duration: Duration) {
        std::thread::sleep(duration);
    }

    async fn sleep_until_forced(&self, duration: Duration) {
        self.forced.wait_while_for(&mut self.is_forced.lock(), |is_forced| !*is_forced, duration);
    }

    fn id(&self) -> NodeId {
        self.node.incarnation().id()
    }

    fn cluster(&self) -> Arc<ClusterNode<impl StateMachine>> {
        Arc::clone(self.node.incarnation().cluster())
    }

    fn services(&self) -> Option<Arc<Services>> {
        let incarnation = self.node.incarnation();
        let is_current = |services: &Arc<Services>| Arc::ptr_eq(&services.cluster, incarnation.cluster());
        self.hooks.service().and_then(NodeServices::current).filter(is_current)
    }

    async fn leave(&self) {
        self.node.leave();
    }

    async fn leave_and_then(&self, removed: impl Future<Output = ()>) -> bool {
        self.node.leave_and_then(|| {
            self.hooks.roster.save();
            run_blocking(removed);
        })
    }

    async fn run_on_all(&self, step: ShutdownStep) -> ShutdownReport {
        self.hooks.shutdown.run_on_all(step, &self.node)
    }

    fn expelled_since(&self, start: Nanos, view: &View) -> Vec<String> {
        self.hooks.expelled_since(start, view)
    }

    async fn refuses_connections(&self, address: &str) -> bool {
        // Every fabric accepts its connections over TCP.
        let Ok(mut addresses) = address.to_socket_addrs() else { return false };
        addresses.all(|address| {
            let connection = TcpStream::connect_timeout(&address, PROBE_TIMEOUT);
            connection.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
        })
    }

    fn state_status(&self) -> Option<StateStatus> {
        Some(self.hooks.shutdown.checkpointer()?.status())
    }

    fn request_checkpoint(&self) {
        if let Some(checkpointer) = self.hooks.shutdown.checkpointer() {
            checkpointer.request();
        }
    }

    fn stop_checkpoints(&self) {
        if let Some(checkpointer) = self.hooks.shutdown.checkpointer() {
            checkpointer.stop();
        }
    }

    fn may_stop(&self) -> bool {
        self.stop.get().is_some()
    }

    fn request_stop(&self) -> bool {
        self.stop.get().is_some_and(|stop| stop.send(StopReason::Requested).is_ok())
    }

    fn stored_bytes(&self) -> u64 {
        self.node.memory().stored_bytes()
    }

    async fn publish_sizes(&self) {
        if let Some(service) = self.hooks.service() {
            service.flush_all();
        }
    }

    fn report_status(&self, text: &str) {
        notify::status(text);
    }
}

impl MemberServices for Arc<Services> {
    fn cluster(&self) -> &ClusterNode<impl StateMachine> {
        &*self.cluster
    }

    fn member(&self) -> Option<u32> {
        self.namespace.member()
    }

    fn are_checkpoints_expected(&self) -> bool {
        self.namespace.read(|namespace| namespace.checkpoints().are_expected())
    }

    async fn acquire_leave_lock(&self, keep_waiting: impl Fn() -> bool) -> Option<impl Sized> {
        Services::acquire_leave_lock(self, keep_waiting)
    }

    fn usage(&self) -> Usage {
        self.pager.queries().usage()
    }

    fn knows_extents(&self) -> bool {
        self.pager.queries().knows_extents()
    }

    fn has_undecided_pages(&self) -> bool {
        self.pager.lifecycle().has_undecided_pages()
    }

    fn announce_stopping(&self) {
        self.pager.queries().announce_stopping();
    }

    async fn query_capacity(&self, reclaimable: bool) -> Vec<(NodeId, Option<Capacity>)> {
        self.pager.queries().query_capacity(reclaimable)
    }

    async fn stop_requests(&self) {
        self.pager.lifecycle().stop_requests();
    }

    async fn hand_over(
        &self,
        recipients: &[(NodeId, Capacity)],
        mut proceed: impl FnMut(u64) -> bool,
    ) -> Option<u64> {
        let epoch = self.pager.lifecycle().hand_over(recipients, &mut proceed)?;
        Some(epoch - EPOCH_FIRST)
    }

    fn suspend_handover(&self) {
        self.pager.lifecycle().suspend_handover();
    }

    fn bytes_on_all_members(&self) -> u64 {
        self.replicator.bytes_on_all_members()
    }

    async fn flush_own_writes(&self) -> Outcome {
        self.replicator.flush_own_writes()
    }

    async fn evacuate(&self) -> Outcome {
        self.replicator.evacuate()
    }
}
