//! Process-level services shared by mounts and `scifs node`: signal handling, the control socket, the metrics
//! endpoint and shutdown.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};
use serde_json::{Value, json};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::{Handle, Signals};

use super::CliError;
use scifs::checkpoint::cut::ClusterSource;
pub(crate) use scifs::daemon::StopReason;
use scifs::daemon::control::mounts::MountRecord;
use scifs::daemon::control::{self, Server};
use scifs::daemon::http::HttpServer;
use scifs::daemon::monitor::Monitor;
use scifs::daemon::{
    DamageDetail, DamageReport, Departure, DrainStep, HotReport, LeaveOutcome, MemberScrub, ResizeError,
    Startup,
};
use scifs::exit::Exit;
use scifs::namespace::replicas::ReplicationTotals;
use scifs::options::{HostPort, Options, Size};
use scios::auth::Secret;
use scios::limits::PAGE_BYTES;
use scios::memory::MachineMemory;
use scios::node::{FoundingConfig, Node, NodeConfig};

/// A running node, with or without a mount.
pub(crate) trait RunningNode: Send + Sync {
    fn node(&self) -> &Node;
    fn damage(&self, detail: DamageDetail) -> Option<DamageReport>;
    fn scrub(&self, start: bool) -> Option<Vec<MemberScrub>>;
    fn hot(&self, reset: bool) -> Option<HotReport>;
    fn monitor(&self) -> &Monitor;
    fn replication(&self) -> Option<ReplicationTotals>;
    fn resize(&self, bytes: u64) -> Result<(), ResizeError>;
    fn cut_source(&self) -> ClusterSource;
    fn departure(&self) -> &Departure;
    /// Returns the status of the mount, if there is one.
    fn mount_status(&self) -> Option<Value>;
}

/// Set once the node is ready. The reference is weak so that the main thread controls the node's lifetime.
type NodeSlot = Arc<OnceLock<Weak<dyn RunningNode>>>;

pub(crate) struct Supervisor {
    running: NodeSlot,
    stop: Sender<StopReason>,
    stopped: Receiver<StopReason>,
    signals: Handle,
    signal_thread: JoinHandle<()>,
    server: Server,
    metrics: Option<HttpServer>,
}

impl Supervisor {
    /// Installs signal handlers and binds the control socket, which reserves the node name on this host. Call
    /// this before starting the node.
    pub(crate) fn start(name: &str, startup: &Arc<Startup>) -> Result<Self, CliError> {
        let signals = Signals::new([SIGINT, SIGTERM, SIGHUP]).map_err(CliError::Signals)?;
        let (stop, stopped) = unbounded();
        let running = NodeSlot::default();
        let request_handler = request_handler(Arc::clone(&running), Arc::clone(startup), stop.clone());
        let server = Server::start(name, request_handler)?;
        let handle = signals.handle();
        let (slot, sender, path) = (Arc::clone(&running), stop.clone(), server.path().to_path_buf());
        let signal_thread = std::thread::Builder::new()
            .name("signals".into())
            .spawn(move || handle_signals(signals, &slot, &sender, path))
            .map_err(CliError::Signals)?;
        Ok(Self { running, stop, stopped, signals: handle, signal_thread, server, metrics: None })
    }

    /// Starts the metrics endpoint and makes the node available to control requests.
    pub(crate) fn serve<S: RunningNode + 'static>(
        &mut self,
        running: &Arc<S>,
        metrics: Option<&HostPort>,
    ) -> Result<(), CliError> {
        let registry = running.node().registry();
        self.metrics = metrics.map(|at| HttpServer::for_metrics(&at.to_string(), registry)).transpose()?;
        running.departure().allow_remote_stop(self.stop.clone());
        self.server.serve_cuts(running.cut_source());
        let weak: Weak<S> = Arc::downgrade(running);
        // `serve` is called only once, so the slot is empty.
        let _ = self.running.set(weak);
        Ok(())
    }

    pub(crate) fn socket(&self) -> &std::path::Path {
        self.server.path()
    }

    pub(crate) fn stop_sender(&self) -> Sender<StopReason> {
        self.stop.clone()
    }

    /// Blocks until shutdown is requested.
    pub(crate) fn wait(&self) -> StopReason {
        self.stopped.recv().unwrap_or(StopReason::Requested)
    }

    /// Waits for the unmount to complete. Returns `false` on timeout.
    pub(crate) fn wait_until_unmounted(&self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        loop {
            match self.stopped.recv_deadline(deadline) {
                Ok(StopReason::Unmounted) => return true,
                Ok(_) => {}
                Err(_) => return false,
            }
        }
    }

    /// Blocks until the node has left its cluster, then reports the outcome and stops all services. The
    /// process must exit afterwards.
    pub(crate) fn leave(
        mut self,
        running: Arc<dyn RunningNode>,
        record: Option<MountRecord>,
    ) -> Result<(), CliError> {
        // A blocked node frees the metrics port for the next mount.
        let outcome = running.departure().run(|| self.metrics = None);
        // Stopping the services of a node without a quorum would wait for several timeouts.
        std::mem::forget(running);
        drop(record);
        self.server.report_exit(&json!(outcome));
        drop(self.server);
        drop(self.metrics);
        self.signals.close();
        if self.signal_thread.join().is_err() {
            tracing::error!("the signal thread panicked");
        }
        if outcome == LeaveOutcome::TimedOut { Err(CliError::LeaveTimeout) } else { Ok(()) }
    }
}

/// Requests a graceful shutdown. Exits immediately during startup or on a second Ctrl-C, because joining and
/// leaving can take a long time. Scripts repeat other signals without meaning to discard data.
fn handle_signals(mut signals: Signals, running: &NodeSlot, stop: &Sender<StopReason>, socket: PathBuf) {
    let mut interrupted = false;
    for signal in signals.forever() {
        if running.get().is_none() || signal == SIGINT && std::mem::replace(&mut interrupted, true) {
            let _ = std::fs::remove_file(&socket);
            std::process::exit(Exit::Interrupted.code().into());
        }
        // The receiver is gone only if the main thread is already exiting.
        let _ = stop.send(StopReason::Requested);
    }
}

fn request_handler(
    running: NodeSlot,
    startup: Arc<Startup>,
    stop: Sender<StopReason>,
) -> Arc<control::Handler> {
    Arc::new(move |request, user| {
        let Some(running) = running.get() else {
            let reason = startup.message().unwrap_or_else(|| "try again shortly".into());
            let starting = json!({ "address": startup.address() });
            return Some(json!({ "error": format!("still starting; {reason}"), "starting": starting }));
        };
        let running = running.upgrade()?;
        Some(match request {
            "status" => status_json(&*running),
            "unavailable" => report_json(running.damage(DamageDetail::Count)),
            "check" => report_json(running.damage(DamageDetail::Ranges)),
            "scrub" | "scrub-progress" => report_json(running.scrub(request == "scrub")),
            "hot" | "hot-reset" => report_json(running.hot(request == "hot-reset")),
            "recover" | "recover-dry-run" => match running.node().recover(request == "recover") {
                Ok(()) => json!({}),
                Err(error) => json!({ "error": error.to_string() }),
            },
            "ping" => {
                let incarnation = running.node().incarnation();
                json!({ "round_trips": incarnation.pinger().ping_all(&incarnation) })
            }
            "leave" => {
                stop.send(StopReason::Requested).ok()?;
                json!({})
            }
            "leave-force" => {
                running.departure().force();
                json!({})
            }
            "leave-progress" => json!(running.departure().progress()),
            // The argument is the time for which the command has been repeating the check.
            _ if let Some(elapsed_ms) = request.strip_prefix("leave-check ") => {
                let elapsed = Duration::from_millis(elapsed_ms.parse().ok()?);
                json!(running.departure().check(Instant::now().checked_sub(elapsed)?))
            }
            _ if let Some(access) = request.strip_prefix("sample ") => report_json(running.monitor().sample(
                running.node(),
                user,
                serde_json::from_str(access).ok()?,
            )),
            _ if let Some(arguments) = request.strip_prefix("browse ") => {
                let (access, selection) = serde_json::from_str(arguments).ok()?;
                report_json(running.monitor().browse(user, access, selection))
            }
            _ if let Some(arguments) = request.strip_prefix("drain ") => {
                let (member, step): (u32, DrainStep) = serde_json::from_str(arguments).ok()?;
                json!(step.run_on(member, running.node(), running.departure()))
            }
            _ if let Some(size) = request.strip_prefix("resize ") => {
                resize(&*running, size).unwrap_or_else(|error| json!({ "error": error.to_string() }))
            }
            _ if let Some(step) = request.strip_prefix("shutdown ") => {
                json!(running.departure().run_on_all(serde_json::from_str(step).ok()?))
            }
            _ => return None,
        })
    })
}

/// Resolves a size against the limits of this process, which may differ from those of the command.
fn resize(running: &dyn RunningNode, size: &str) -> Result<Value, Box<dyn std::error::Error>> {
    let bytes = Size::parse(size)?.resolve(MachineMemory::read()?)?;
    let bytes = bytes - bytes % PAGE_BYTES as u64;
    running.resize(bytes)?;
    Ok(json!({ "memory_bytes": bytes }))
}

fn status_json(running: &dyn RunningNode) -> Value {
    let node = running.node();
    let metrics = serde_json::to_value(node.registry().snapshot()).unwrap_or_default();
    let mut status = serde_json::to_value(node.status()).unwrap_or_default();
    if let Some(fields) = status.as_object_mut() {
        fields.insert("pid".into(), std::process::id().into());
        let leaving = running.departure().progress();
        fields.insert("mount".into(), json!(running.mount_status().filter(|_| leaving.is_none())));
        fields.insert("leaving".into(), json!(leaving));
        fields.insert("replication".into(), json!(running.replication()));
        fields.insert("state".into(), json!(running.departure().state_status()));
        fields.insert("metrics".into(), metrics);
    }
    status
}

fn report_json(report: Option<impl serde::Serialize>) -> Value {
    let error = || json!({ "error": "it is rejoining its cluster; retry shortly or use another node" });
    report.map_or_else(error, |report| json!(report))
}

pub(crate) fn node_config(options: &Options) -> Result<NodeConfig, CliError> {
    let secret = match &options.secret {
        Some(path) => Secret::load(path)?,
        None => super::secret::load_default()?,
    };
    Ok(NodeConfig {
        name: options.name.clone().unwrap_or_else(default_name),
        listen: options.listen.as_ref().map(ToString::to_string),
        join: options.join.iter().map(ToString::to_string).collect(),
        founding: FoundingConfig {
            dead: options.found_without.iter().map(ToString::to_string).collect(),
            ..FoundingConfig::default()
        },
        fabric: options.fabric,
        memory_bytes: options.memory_bytes,
        secret: Some(secret),
        spin_us: options.spin_us,
        failure_timeout: Duration::from_millis(options.failure_timeout_ms),
        voters_max: u8::try_from(options.voters).unwrap_or(u8::MAX),
        is_persistent: options.state.is_some(),
    })
}

/// Builds a node name from the short host name and the PID, to distinguish nodes on the same host.
fn default_name() -> String {
    let hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let hostname: String = hostname.chars().take_while(|c| *c != '.').take(32).collect();
    format!("{hostname}-{:04x}", std::process::id() & 0xffff)
}

/// Returns the host in a name that has the form of [`default_name`].
pub(crate) fn host_of_default_name(name: &str) -> Option<&str> {
    let (host, pid) = name.rsplit_once('-')?;
    (pid.len() == 4 && u16::from_str_radix(pid, 16).is_ok()).then_some(host)
}
