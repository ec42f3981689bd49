//! `scifs dev up`: starts a development cluster, rolling back if any node fails to start.

use std::fs;
use std::io::{IsTerminal, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::state::{Node, State, runtime};
use super::{DevError, IoContext, check_owner, down};
use scifs_command::{CliError, Process, print};
use scifs_control::exit::Exit;
use scifs_control::{Client, ControlError, Refusal, sockets};

/// How long to wait for all nodes to agree on the voters. Generous, to allow for a loaded host.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Start a local cluster mounted at DIR/n1, DIR/n2, ... and wait until it is ready
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Number of nodes
    #[arg(long, default_value_t = 3)]
    pub(crate) nodes: usize,
    /// Parent directory of the mountpoints, created if missing
    pub(crate) dir: PathBuf,
    /// Mount options for every node (memory defaults to 256M)
    #[arg(short, value_name = "OPTIONS")]
    pub(crate) options: Vec<String>,
}

impl Args {
    fn has_option(&self, name: &str) -> bool {
        self.options
            .iter()
            .flat_map(|list| list.split(','))
            .any(|entry| entry.split('=').next() == Some(name))
    }
}

/// A sanity limit on the number of nodes on one host.
const NODES_MAX: usize = 64;

/// Passed before the user's options, which therefore override it.
const DEFAULTS: &str = "memory=256M";

/// Options that `dev up` sets per node.
const RESERVED_OPTIONS: [&str; 3] = ["name", "listen", "join"];

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    for mountpoint in start(args)? {
        print(&mountpoint.display().to_string());
    }
    Ok(())
}

/// Starts the cluster and returns its mountpoints.
pub(crate) fn start(args: &Args) -> Result<Vec<PathBuf>, CliError> {
    if !(1..=NODES_MAX).contains(&args.nodes) {
        return Err(DevError::Nodes { nodes: args.nodes, max: NODES_MAX }.into());
    }
    if let Some(option) = RESERVED_OPTIONS.into_iter().find(|option| args.has_option(option)) {
        return Err(DevError::Option { option }.into());
    }
    let interrupted = Signals::new([SIGINT, SIGTERM]).map_err(CliError::Signals)?;
    let made_dir = !args.dir.exists();
    fs::create_dir_all(&args.dir).context("create", &args.dir)?;
    let dir = args.dir.canonicalize().context("resolve", &args.dir)?;
    // Any user could have prepared a directory below a world-writable parent such as /tmp.
    if dir.join("..").metadata().context("look up", &dir)?.mode() & 0o002 != 0 {
        check_owner(&dir, &dir.metadata().context("look up", &dir)?)?;
    }
    if State::exists(&dir) {
        return Err(DevError::AlreadyRunning { dir }.into());
    }
    let mut launcher = Launcher::prepare(dir, made_dir, args)?;
    if let Err(error) = launcher.start(interrupted) {
        launcher.roll_back();
        return Err(error.into());
    }
    Ok(launcher.state.nodes.into_iter().map(|node| node.mountpoint).collect())
}

struct Launcher<'a> {
    dir: PathBuf,
    state: State,
    options: &'a [String],
}

impl<'a> Launcher<'a> {
    fn prepare(dir: PathBuf, made_dir: bool, args: &'a Args) -> Result<Self, DevError> {
        let node = |number: usize| {
            let mountpoint = dir.join(format!("n{number}"));
            Node {
                name: format!("n{number}"),
                made_mountpoint: !mountpoint.exists(),
                mountpoint,
                process: None,
            }
        };
        let nodes = (1..=args.nodes).map(node).collect();
        let state =
            State { made_dir, runtime: runtime(&dir), nodes, is_persistent: args.has_option("state") };
        state.write(&dir)?;
        Ok(Self { dir, state, options: &args.options })
    }

    /// Starts the first node, which creates the cluster, and then the others in parallel.
    fn start(&mut self, mut signals: Signals) -> Result<(), DevError> {
        sockets::ensure_private_dir(&sockets::runtime_dir())
            .and_then(|()| sockets::ensure_private_dir(&self.state.runtime))
            .map_err(|error| DevError::Io {
                operation: "create",
                path: self.state.runtime.clone(),
                source: std::io::Error::other(error),
            })?;
        let Some((first, others)) = self.state.nodes.split_first() else { return Ok(()) };
        let mut check_interrupted =
            || signals.pending().next().map_or(Ok(()), |_| Err(DevError::Interrupted));
        let mut founder = PendingNode::spawn(self, first, None)?;
        // The founder is not ready until it has restored `state=`, for which it may need the others' memory.
        let join = founder.wait_for_address(&self.state.runtime);
        let mut starting = vec![Ok(founder)];
        if let Some(join) = &join {
            starting.extend(others.iter().map(|node| PendingNode::spawn(self, node, Some(join))));
        }
        // Wait for every node even if one fails, so that rollback cannot race with a starting node.
        let results: Vec<_> =
            starting.into_iter().map(|starting| starting.and_then(PendingNode::finish)).collect();
        results.into_iter().collect::<Result<(), _>>()?;
        if join.is_none() {
            let message = "it does not answer on its control socket".into();
            return Err(DevError::Node { name: first.name.clone(), message, exit: Exit::Failed });
        }
        check_interrupted()?;
        for node in &mut self.state.nodes {
            let socket = node.socket(&self.state.runtime);
            node.process = scifs_control::pid_of(&socket).and_then(Process::from_pid);
        }
        self.state.write(&self.dir)?;
        self.wait_until_settled(&mut check_interrupted)
    }

    /// Waits until all nodes agree on the voters, so that the cluster survives the loss of the first node
    /// too.
    ///
    /// A timeout is only a warning, because the mounts already work.
    fn wait_until_settled(
        &self,
        check_interrupted: &mut impl FnMut() -> Result<(), DevError>,
    ) -> Result<(), DevError> {
        let node_count = self.state.nodes.len();
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        for node in &self.state.nodes {
            let client = Client::new(node.socket(&self.state.runtime));
            let settled = || {
                client
                    .status()
                    .is_ok_and(|status| status.node.voters_settled && status.node.members.len() == node_count)
            };
            while !settled() {
                check_interrupted()?;
                if Instant::now() > deadline {
                    eprintln!("scifs: {} is ready, but the voter set has not settled yet", node.name);
                    return Ok(());
                }
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    /// Stops the nodes started so far and removes their files.
    fn roll_back(&self) {
        if let Err(error) = down::tear_down(&self.dir, &self.state) {
            eprintln!("scifs: {error}");
        }
    }
}

/// A running mount command.
struct PendingNode<'n> {
    node: &'n Node,
    child: Child,
}

impl<'n> PendingNode<'n> {
    fn spawn(launcher: &Launcher<'_>, node: &'n Node, join: Option<&str>) -> Result<Self, DevError> {
        fs::create_dir_all(&node.mountpoint).context("create", &node.mountpoint)?;
        let program = std::env::current_exe().context("resolve", Path::new("scifs"))?;
        let node_options = format!("name={},listen=127.0.0.1:0", node.name);
        let mut command = Command::new(&program);
        command.arg(&node.mountpoint).args(["-o", DEFAULTS]);
        for list in launcher.options {
            command.args(["-o", list]);
        }
        command.args(["-o", &node_options]);
        if let Some(join) = join {
            command.args(["-o", &format!("join={join}")]);
        }
        let child = command
            .env("SCIFS_RUNTIME_DIR", &launcher.state.runtime)
            .env_remove(scifs_control::notify::SOCKET_ENV)
            .stdin(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .context("start", &program)?;
        Ok(Self { node, child })
    }

    /// Returns the address through which other nodes can join, or `None` if the node has failed to start.
    fn wait_for_address(&mut self, runtime: &Path) -> Option<String> {
        let client = Client::new(self.node.socket(runtime));
        loop {
            let has_finished = !matches!(self.child.try_wait(), Ok(None));
            let address = match client.status() {
                Ok(status) => Some(status.node.address),
                Err(ControlError::Refused(Refusal::Starting { address, .. })) => address,
                Err(_) => None,
            };
            if address.is_some() || has_finished {
                return address;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn finish(mut self) -> Result<(), DevError> {
        let mut message = String::new();
        if let Some(mut stderr) = self.child.stderr.take() {
            // On a read error, report the partial output.
            let _ = stderr.read_to_string(&mut message);
        }
        let status = self.child.wait().context("wait for", &self.node.mountpoint)?;
        if status.success() {
            if std::io::stderr().is_terminal() {
                eprintln!("scifs: {} is ready", self.node.name);
            }
            return Ok(());
        }
        let code = status.code().and_then(|code| u8::try_from(code).ok());
        let message = message.trim();
        let last = message.rsplit_once("scifs: ").map_or(message, |(_, message)| message);
        Err(DevError::Node {
            name: self.node.name.clone(),
            message: last.to_owned(),
            exit: code.and_then(Exit::from_code).unwrap_or(Exit::Internal),
        })
    }
}
