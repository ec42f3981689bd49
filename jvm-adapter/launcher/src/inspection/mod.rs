//! Gives the user of rank 0 the threads and the profile of all JVMs, and connects a debugger to any of them.
//!
//! The coordinators do this without help from the Java code, because a job is inspected when that hangs or a
//! debugger has suspended it. Each coordinator reaches the JVMs of its own launcher directly. That of rank 0
//! reaches the others through a [`tunnel`], so no machine needs another open port.

mod duplex;
mod loopback;
mod tunnel;

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};

use super::error::JavaError;
use super::jdk;
use super::jvm::Java;
use super::profile::{Profiler, Usage, traffic};
use duplex::Duplex;
use scifs_command::Process;
use scifs_jobs::runtime::{Console, Inspector, Job};
use scifs_jobs::{describe_process, tie_to_parent};
use tunnel::Tunnels;

/// What rank 0 wants from a JVM.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Service {
    ThreadDump,
    Debugger,
    Usage,
}

/// How this coordinator reaches a JVM.
#[derive(Clone, Debug)]
enum Route {
    Local(Process),
    Remote(Tunnels),
}

#[derive(Clone, Debug)]
pub(crate) struct JvmInspector {
    java: Arc<Java>,
    job: Arc<Job>,
    console: Console,
    routes: Arc<Mutex<BTreeMap<u32, Route>>>,
    profiler: Arc<Profiler>,
}

impl Inspector for JvmInspector {
    fn add_local(&self, rank: u32, jvm: Process, heap: PathBuf) {
        self.routes.lock().insert(rank, Route::Local(jvm));
        if self.java.is_profiled {
            self.profiler.add_local(rank, jvm, heap);
        } else {
            traffic::watch(rank, jvm, heap, self.console.clone());
        }
    }

    /// Adds a rank of another launcher, given its file in the rendezvous.
    fn add_remote(&self, rank: u32, file: File) {
        self.routes.lock().insert(rank, Route::Remote(Tunnels::new(file)));
    }

    /// Starts a thread that connects the tunnels of rank 0 to the local JVM, given this rank's file.
    fn serve_first_rank(&self, file: File) {
        let inspector = self.clone();
        let tunnels = Tunnels::new(file);
        thread::spawn(move || {
            // An error means that the mount is lost, which the monitor reports.
            while let Ok((service, tunnel)) = tunnels.accept() {
                let inspector = inspector.clone();
                thread::spawn(move || inspector.join(tunnel, inspector.job.first_rank(), service));
            }
        });
    }

    /// Has the launcher print the threads of the ranks from 1 on. The JVM of rank 0 prints its own.
    fn print_threads(&self) {
        for rank in 1..self.job.size() {
            // A JVM that does not answer must not hide the others.
            let inspector = self.clone();
            thread::spawn(move || {
                match inspector.connect(rank, Service::ThreadDump).and_then(Duplex::into_text) {
                    Ok(dump) => inspector.console.print(dump),
                    Err(error) => {
                        inspector.console.warn(format!("cannot get the threads of rank {rank}: {error}"))
                    }
                }
            });
        }
    }

    /// Returns the profile of the job, if this is rank 0 and one was requested.
    fn finish_profile(&self) -> Option<serde_json::Value> {
        let inspector = self.clone();
        let profile = self.profiler.finish(self.job.size(), move |rank| inspector.usage_of(rank))?;
        Some(serde_json::json!(profile))
    }
}

impl JvmInspector {
    pub(crate) fn new(java: Java, job: Job, console: Console) -> Self {
        Self {
            java: Arc::new(java),
            job: Arc::new(job),
            console,
            routes: Arc::default(),
            profiler: Arc::default(),
        }
    }

    fn usage_of(&self, rank: u32) -> io::Result<Usage> {
        let usage: Option<Usage> = serde_json::from_str(&self.connect(rank, Service::Usage)?.into_text()?)?;
        usage.ok_or_else(|| {
            io::Error::other("it was started without --profile; pass that option to every rank")
        })
    }

    /// Opens the ports of `--debug`, if this is rank 0.
    pub(crate) fn listen_for_debuggers(&self) -> Result<(), JavaError> {
        let Some(first_port) = self.java.debug_port else { return Ok(()) };
        if self.job.first_rank() > 0 {
            return Ok(());
        }
        for (rank, port) in (0..self.job.size()).zip(first_port..=u16::MAX) {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
                .map_err(|source| JavaError::DebugListener { port, source })?;
            let inspector = self.clone();
            thread::spawn(move || inspector.accept_debuggers(&listener, rank));
        }
        Ok(())
    }

    fn accept_debuggers(&self, listener: &TcpListener, rank: u32) {
        let mut has_refused = false;
        for stream in listener.incoming().flatten() {
            match admit(stream) {
                Ok(debugger) => {
                    let inspector = self.clone();
                    thread::spawn(move || inspector.join(debugger, rank, Service::Debugger));
                }
                // Another user must not be able to flood the job's log.
                Err(_) if has_refused => {}
                Err(error) => {
                    has_refused = true;
                    self.console.warn(format!("refused a debugger for rank {rank}: {error}"));
                }
            }
        }
    }

    /// Passes data between a client and a JVM until one of them disconnects.
    fn join(&self, client: Duplex, rank: u32, service: Service) {
        match self.connect(rank, service) {
            Ok(jvm) => client.splice(jvm),
            Err(error) => self.console.warn(format!("cannot inspect rank {rank}: {error}")),
        }
    }

    fn connect(&self, rank: u32, service: Service) -> io::Result<Duplex> {
        let route = self.routes.lock().get(&rank).cloned();
        match (route, service) {
            (None, _) => Err(io::Error::other("its JVM has not started yet")),
            (Some(Route::Remote(tunnels)), _) => tunnels.connect(service),
            (Some(Route::Local(jvm)), Service::ThreadDump) => Ok(Duplex::of_text(self.dump(rank, jvm))),
            (Some(Route::Local(_)), Service::Debugger) => self.connect_to_agent(rank),
            (Some(Route::Local(_)), Service::Usage) => {
                Ok(Duplex::of_text(serde_json::to_string(&self.profiler.usage(rank))?))
            }
        }
    }

    /// Returns the threads of a local JVM, or the reason why it does not tell them, under a heading.
    fn dump(&self, rank: u32, jvm: Process) -> String {
        // SIGQUIT would send the dump to the JVM's own output, which may be on another machine.
        let mut jcmd = jdk::tool(&self.java.jcmd);
        jcmd.args(["-J-XX:-UsePerfData", &jvm.pid().to_string(), "Thread.print"]);
        let text = match tie_to_parent(&mut jcmd).output() {
            Ok(output) => String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
            Err(error) => format!("cannot run {}: {error}\n", self.java.jcmd.display()),
        };
        let text = text.strip_prefix(&format!("{}:\n", jvm.pid())).unwrap_or(&text);
        format!("Threads of rank {rank} ({}):\n{text}", describe_process(jvm.pid()))
    }

    fn connect_to_agent(&self, rank: u32) -> io::Result<Duplex> {
        if self.java.debug_port.is_none() {
            return Err(io::Error::other("it was started without --debug; pass that option to every rank"));
        }
        let stream =
            UnixStream::connect_addr(&SocketAddr::from_abstract_name(debug_socket(&self.job, rank))?)?;
        // Any user can bind an abstract name.
        if rustix::net::sockopt::socket_peercred(&stream)?.uid != geteuid() {
            return Err(io::Error::other("another user has taken the socket of its debug agent"));
        }
        Duplex::of_socket(stream.into())
    }
}

/// Refuses the connections of other users, because a debugger can run any code in the job.
fn admit(stream: TcpStream) -> io::Result<Duplex> {
    let uid = loopback::peer_uid(&stream)?;
    if uid != geteuid().as_raw() {
        return Err(io::Error::other(format!("it belongs to user {uid}, who did not start the job")));
    }
    stream.set_nodelay(true)?;
    Duplex::of_socket(stream.into())
}

/// Returns the name of the abstract Unix socket at which a local JVM waits for a debugger.
pub(crate) fn debug_socket(job: &Job, rank: u32) -> String {
    format!("scifs-debug-{:016x}-{rank}", job.id())
}
