//! Process-level services shared by mounts and `scifs node`: signal handling, the control socket, the metrics
//! endpoint and shutdown.

use std::net::ToSocketAddrs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use scifs::daemon::control::{Observers, RunningNode, Server};
use scifs::daemon::{Startup, StopReason};
use scifs_command::CliError;
use scifs_control::exit::Exit;
use scifs_control::http::HttpServer;
use scifs_control::mounts::{self, MountRecord};
use scifs_control::options::{HostPort, Options};
use scifs_control::reports::departure::LeaveOutcome;
use scios::auth::Secret;
use scios::node::NodeConfig;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGXFSZ};
use signal_hook::iterator::{Handle, Signals};

pub(crate) struct Supervisor {
    /// Tells the signal thread that the node has started, and so has to leave its cluster.
    is_ready: Arc<AtomicBool>,
    stop: Sender<StopReason>,
    stopped: Receiver<StopReason>,
    signals: Handle,
    signal_thread: JoinHandle<()>,
    server: Server,
    metrics: Option<HttpServer>,
}

/// Keeps `ulimit -f` from killing the daemon, whose memfds count as files.
fn lift_file_size_limit() -> Result<(), CliError> {
    let refuse = |message| CliError::Reported { message, exit: Exit::System };
    scifs_jobs::check_file_size_limit().map_err(refuse)?;
    let limit = getrlimit(Resource::Fsize);
    setrlimit(Resource::Fsize, Rlimit { current: limit.maximum, ..limit })
        .map_err(|errno| refuse(format!("cannot raise `ulimit -f`: {errno}; remove that limit")))?;
    // If somebody lowers the limit later, only the calls fail that exceed it.
    signal_hook::flag::register(SIGXFSZ, Arc::default()).map(drop).map_err(CliError::Signals)
}

impl Supervisor {
    /// Installs signal handlers and binds the control socket, which reserves the node name on this host. Call
    /// this before starting the node.
    pub(crate) fn start(name: &str, startup: &Arc<Startup>) -> Result<Self, CliError> {
        lift_file_size_limit()?;
        let signals = Signals::new([SIGINT, SIGTERM, SIGHUP]).map_err(CliError::Signals)?;
        let (stop, stopped) = unbounded();
        let is_ready = Arc::new(AtomicBool::new(false));
        let server = Server::start(name, startup)?;
        let handle = signals.handle();
        let handler = {
            let is_ready = Arc::clone(&is_ready);
            let stop = stop.clone();
            let socket = server.path().to_path_buf();
            move || handle_signals(signals, &is_ready, &stop, socket)
        };
        let signal_thread =
            std::thread::Builder::new().name("signals".into()).spawn(handler).map_err(CliError::Signals)?;
        crate::allocator::trim_periodically();
        Ok(Self { is_ready, stop, stopped, signals: handle, signal_thread, server, metrics: None })
    }

    /// Starts the metrics endpoint and makes the node available to control requests.
    pub(crate) fn serve(
        &mut self,
        running: &Arc<RunningNode>,
        metrics: Option<&HostPort>,
    ) -> Result<(), CliError> {
        let donor = running.donor();
        if let Some(address) = metrics {
            self.metrics = Some(HttpServer::for_metrics(&address.to_string(), donor.node().registry())?);
        }
        donor.departure().allow_remote_stop(self.stop.clone());
        self.is_ready.store(true, Ordering::Release);
        self.server.serve(running);
        Ok(())
    }

    /// Lets other users observe the node if the mount has `allow_other`, until the result is dropped.
    pub(crate) fn admit_observers(&self, mountpoint: &Path) -> Option<Observers> {
        let mounted = mounts::scifs_at(mountpoint).ok()?.filter(|mounted| mounted.is_shared)?;
        match self.server.admit_observers(&mounted) {
            Ok(observers) => Some(observers),
            Err(error) => {
                tracing::warn!(
                    %error,
                    "other users cannot run status, top, hot or check; stop the process that holds the socket \
                     (ss -xlp | grep scifs/observers) and mount again"
                );
                None
            }
        }
    }

    pub(crate) fn socket(&self) -> &Path {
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
        running: Arc<RunningNode>,
        record: Option<MountRecord>,
    ) -> Result<(), CliError> {
        // A blocked node frees the metrics port for the next mount.
        let outcome = running.donor().departure().run(|| self.metrics = None);
        // Stopping the services of a node without a quorum would wait for several timeouts.
        std::mem::forget(running);
        drop(record);
        self.server.report_exit(outcome);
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
fn handle_signals(mut signals: Signals, is_ready: &AtomicBool, stop: &Sender<StopReason>, socket: PathBuf) {
    let mut was_interrupted = false;
    for signal in signals.forever() {
        if !is_ready.load(Ordering::Acquire) || (signal == SIGINT && was_interrupted) {
            let _ = std::fs::remove_file(&socket);
            std::process::exit(Exit::Interrupted.code().into());
        }
        was_interrupted |= signal == SIGINT;
        // The receiver is gone only if the main thread is already exiting.
        let _ = stop.send(StopReason::Requested);
    }
}

/// Prepares this process for running a node, and returns the node's configuration.
pub(crate) fn node_config(options: &Options) -> Result<NodeConfig, CliError> {
    let secret = match &options.secret {
        Some(path) => Secret::load(path)?,
        None => super::secret::load_default()?,
    };
    warn_if_host_resolves_to_loopback(&options.join);
    if options.is_realtime
        && let Err(reason) = scios::priority::enable()
    {
        tracing::info!("page faults will be slow while every core is busy: {reason}");
    }
    if let Some(ids) = options.mount.map_user {
        scifs::user_map::install(ids);
    }
    Ok(options.node_config(options.name.clone().unwrap_or_else(scifs_command::nodes::default_name), secret))
}

/// Debian maps the host name to 127.0.1.1. A node then does not find itself in `join=`, and waits for itself.
fn warn_if_host_resolves_to_loopback(join: &[HostPort]) {
    let system = rustix::system::uname();
    let own = system.nodename().to_string_lossy();
    let is_own = |host: &str| host.split('.').next() == own.split('.').next();
    let Some(entry) = join.iter().find(|entry| is_own(entry.host())) else { return };
    let has_other_hosts = join.iter().any(|other| other.host() != entry.host());
    let addresses = (entry.host(), entry.port()).to_socket_addrs();
    if has_other_hosts && addresses.is_ok_and(|mut all| all.all(|address| address.ip().is_loopback())) {
        eprintln!(
            "scifs: warning: {} in join= resolves to a loopback address on this machine, so the cluster may not \
             start; remove that line from /etc/hosts, or list addresses instead of names",
            entry.host()
        );
    }
}
