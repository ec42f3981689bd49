//! `--hosts`: runs a job on the machines that ssh reaches. `DESIGN.md` describes the steps.

mod bundle;
mod checks;
mod error;
pub mod examination;
pub mod helper;
mod launcher;
mod list;
mod network;
mod output;
mod protocol;
mod session;
mod slots;
mod ssh;
mod tether;
mod trial;

use std::ffi::OsString;
use std::sync::Arc;
use std::time::Duration;

use scifs_command::CliError;
use scifs_command::text::count;
use scifs_control::options::UserIds;
use scifs_control::tools::SELF_EXE;

use crate::Site;
use crate::cluster::{self, Arrangement, Endpoint, Key, Network, Patience};
use crate::daemon::Detach;
use crate::error::IoContext;
use crate::memory::{NodeMemory, Tenant, with_any_size};
use crate::rendezvous::Place;
use crate::text::complain;
use crate::watch::Label;
use crate::with_cluster::{Kind, Task};
use error::require_all;
use protocol::{Assignment, Request, Surroundings};
use session::{Session, on_each};
use tether::Tether;

pub(crate) use checks::check_fuse;
pub use list::HostList;

/// A job of one rank for each host.
pub(crate) struct Job<'a> {
    pub(crate) hosts: &'a HostList,
    pub(crate) network: &'a Network,
    /// The lists of mount options.
    pub(crate) options: &'a [String],
    pub(crate) timeout: Duration,
    pub(crate) task: Task,
    pub(crate) needs: Needs,
}

/// What a job needs on the other hosts, besides a mount.
#[derive(Clone, Debug, Default)]
pub struct Needs {
    /// A program that each host runs from its own disk.
    pub program: Option<OsString>,
    /// The files that each host reads from its own disk.
    pub files: Vec<OsString>,
    /// The arguments of a `scifs` command that fails on an unfit host. It prints lines of the form `NAME=value`,
    /// which become variables of that host's rank.
    pub search: Option<Vec<OsString>>,
    /// The variables that the ranks inherit from this process, besides those of the locale.
    pub variables: &'static [&'static str],
    /// The program for which each node leaves room.
    pub tenant: Option<Arc<dyn Tenant>>,
}

/// What the checks of one host have found for its rank.
struct Preparation {
    surroundings: Surroundings,
    /// The mount options that follow those of the job.
    options: Vec<String>,
}

/// The command line with which every host runs its rank of `scifs java`, `scifs spread` or `scifs run`.
#[derive(Debug)]
pub struct Ranks {
    /// The arguments of `scifs`, from the subcommand on.
    pub arguments: Vec<OsString>,
    pub is_restartable: bool,
    pub needs: Needs,
}

/// Runs the ranks on the hosts of a [`Site`], and exits with the job's status. Returns only on failure.
pub fn run(site: &Site, ranks: Ranks, detach: Detach) -> Result<(), CliError> {
    let directory = std::env::current_dir().context("resolve", "the working directory")?;
    let mut arguments = ranks.arguments.into_iter();
    let mut command = vec![SELF_EXE.into()];
    command.extend(arguments.next());
    command.extend(["--launched-in".into(), directory.into()]);
    command.extend(arguments);
    let job = Job {
        hosts: &site.hosts,
        network: &site.network,
        options: &site.options,
        timeout: site.timeout(),
        task: Task {
            command,
            kind: if ranks.is_restartable { Kind::Restartable } else { Kind::OneProgram },
            grace: site.grace(),
            label: Label::of_this_command(),
        },
        needs: ranks.needs,
    };
    std::process::exit(job.run(detach)?.into())
}

impl Job<'_> {
    /// Runs the job, and returns its exit code.
    pub(crate) fn run(&self, detach: Detach) -> Result<u8, CliError> {
        // Each host checks the size itself.
        cluster::check_options(&with_any_size(self.options))?;
        let patience = Patience::of(self.options)?;
        let mut sessions = require_all(session::open_all(self.hosts, self.timeout)?)?;
        let preparations = require_all(on_each(&mut sessions, |_, session| self.prepare(session)))?;
        let addresses = require_all(network::choose(&mut sessions, self.network)?)?;
        let transport = trial::choose_transport(&mut sessions, &addresses, self.network, self.options)?;
        let tethers = require_all(on_each(&mut sessions[1..], |index, session| {
            Tether::tie(session, addresses[index + 1].ip, self.network, patience, self.timeout)
        }))?;
        let size = sessions.len() as u32;
        complain(&format!("{} over {}", count(size.into(), "host"), transport.describe(&addresses[0])));

        let hub = self.network.listen(Some(addresses[0].ip))?;
        let hub_address = hub.local_addr().context("query", "a socket")?;
        let name = format!("hosts-{:016x}", crate::random_id()?);
        let key = Key::random()?;
        let secret = Key::random()?;
        let user = UserIds::of_this_process();
        let mut task = self.task.clone();
        task.label.hosts = sessions.iter().map(|session| session.name().into()).collect();
        let mut assignments = Vec::new();
        for (rank, Preparation { surroundings, options }) in preparations.into_iter().enumerate() {
            let mut options = [transport.options.clone(), options, vec![patience.node_options()]].concat();
            let facts = sessions[rank].facts();
            if (facts.uid, facts.gid) != (user.uid, user.gid) {
                options.push(format!("map_user={}:{}", user.uid, user.gid));
            }
            assignments.push(Assignment {
                place: Place { name: name.clone(), rank: rank as u32, size, timeout: self.timeout },
                network: self.network.clone(),
                options,
                arrangement: Arrangement {
                    hub: hub_address,
                    key,
                    endpoint: Endpoint { secret, listen: addresses[rank].ip },
                    patience,
                },
                task: task.clone(),
                slots: sessions[rank].settings().slots(),
                surroundings,
            });
        }
        launcher::run(sessions, tethers, assignments, hub, detach)
    }

    /// Checks that a host has the memory for its node, and returns the options that set the size.
    fn choose_memory(&self, session: &mut Session) -> Result<Vec<String>, String> {
        let mut options = session.settings().options();
        let node: NodeMemory = session.ask(&Request::ResolveMemory([self.options, &options].concat()))?;
        if let Some(tenant) = &self.needs.tenant {
            options.extend(node.yield_to(&**tenant, 1)?);
        }
        Ok(options)
    }

    /// Checks a host.
    fn prepare(&self, session: &mut Session) -> Result<Preparation, String> {
        checks::check_system(session)?;
        let options = self.choose_memory(session)?;
        let mut surroundings = Surroundings::default();
        if !session.is_local() {
            surroundings = Surroundings::like_here(self.needs.variables);
            if let Some(search) = &self.needs.search {
                surroundings.add_variables(&session.ask::<String>(&Request::Execute(search.clone()))?);
            }
        }
        if let Some(name) = self.needs.program.clone() {
            session.ask::<()>(&Request::FindProgram { name, surroundings: surroundings.clone() })?;
        }
        for path in self.needs.files.clone() {
            session.ask::<()>(&Request::FindFile { path, surroundings: surroundings.clone() })?;
        }
        Ok(Preparation { surroundings, options })
    }
}
