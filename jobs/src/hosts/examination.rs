//! `scifs doctor --hosts`: takes the steps that start a job, continues after failures, and measures the links.

use std::ffi::OsString;
use std::net::IpAddr;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish};
use scifs_command::CliError;
use scifs_processor::{Processor, Vendors};
use scios::node::Bandwidth;
use serde::Serialize;

use super::error::{Outcome, require_all};
use super::protocol::Request;
use super::session::{self, Session, in_parallel};
use super::{HostList, checks, network, trial};
use crate::cluster::{Address, Key, Network};

const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct Examination {
    /// This machine comes first.
    pub hosts: Vec<HostReport>,
    /// Describes the transport that a job would use, if at least two hosts are connected.
    pub transport: Option<String>,
    pub is_rdma: bool,
}

/// What has been found on one host. A step is `None` if an earlier one has failed. An error has the form
/// "problem; remedy".
#[derive(Debug, Default)]
pub struct HostReport {
    pub name: String,
    pub cpus: Option<usize>,
    /// Logging in and starting SciFS. This gives the release of the kernel.
    pub start: Option<Result<String, String>>,
    pub mount: Option<Result<(), String>>,
    /// Running the threads of a native program that has started on this machine.
    pub processor: Option<Result<(), String>>,
    pub native_job: Option<Result<(), String>>,
    /// The output of the caller's command.
    pub search: Option<Result<String, String>>,
    pub address: Option<Result<IpAddr, String>>,
    pub link: Option<Link>,
}

/// The link from a host to the first one.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Link {
    pub round_trip_us: f64,
    pub bytes_per_second: u64,
}

/// Examines the hosts. Each runs `scifs` with the arguments `search`, if there are any.
pub fn examine(
    list: &HostList,
    network: &Network,
    search: Option<&[OsString]>,
) -> Result<Examination, CliError> {
    let opened = session::open_all(list, TIMEOUT)?;
    let spinner =
        ProgressBar::new_spinner().with_message("trying the hosts").with_finish(ProgressFinish::AndClear);
    spinner.enable_steady_tick(Duration::from_millis(200));
    let (mut hosts, sessions): (Vec<_>, Vec<_>) =
        in_parallel(opened, |outcome| examine_host(outcome, search)).into_iter().unzip();
    let (reports, mut sessions): (Vec<_>, Vec<_>) =
        hosts.iter_mut().zip(sessions).filter_map(|(report, session)| Some((report, session?))).unzip();
    let chosen = network::choose(&mut sessions, network)?;
    let mut connected = Connected::default();
    for ((report, session), Outcome { result, .. }) in reports.into_iter().zip(sessions).zip(chosen) {
        report.address = Some(result.clone().map(|address| address.ip));
        if let Ok(address) = result {
            connected.reports.push(report);
            connected.sessions.push(session);
            connected.addresses.push(address);
        }
    }
    if connected.sessions.len() < 2 || !connected.sessions[0].is_local() {
        return Ok(Examination { hosts, transport: None, is_rdma: false });
    }
    spinner.set_message("measuring the links");
    let transport = trial::choose_transport(&mut connected.sessions, &connected.addresses, network, &[])?;
    connected.measure(network, &transport.options)?;
    let description = transport.describe(&connected.addresses[0]);
    Ok(Examination { hosts, transport: Some(description), is_rdma: transport.is_rdma })
}

fn examine_host(opened: Outcome<Session>, search: Option<&[OsString]>) -> (HostReport, Option<Session>) {
    let mut report = HostReport { name: opened.host, ..HostReport::default() };
    let mut session = match opened.result {
        Ok(session) => session,
        Err(problem) => return (HostReport { start: Some(Err(problem)), ..report }, None),
    };
    let processor = &session.facts().processor;
    let can_run_threads = processor.check_alone().is_ok();
    let fit = processor.check_beside(Processor::of_this_machine(), Vendors::One);
    report.processor = Some(fit.map_err(|obstacle| obstacle.to_string()));
    report.start = Some(Ok(session.facts().kernel.clone()));
    let slots = session.settings().slots().map_or(usize::MAX, Into::into);
    report.cpus = Some(session.facts().cpus.min(slots));
    let mount =
        checks::check_system(&mut session).and_then(|()| checks::try_command(&mut session, &["true"]));
    if mount.is_ok() && can_run_threads {
        report.native_job = Some(checks::try_native_job(&mut session));
    }
    report.mount = Some(mount);
    if let Some(search) = search {
        report.search = Some(session.ask(&Request::Execute(search.into())));
    }
    (report, Some(session))
}

/// The hosts that reach each other.
#[derive(Default)]
struct Connected<'a> {
    reports: Vec<&'a mut HostReport>,
    sessions: Vec<Session>,
    addresses: Vec<Address>,
}

impl Connected<'_> {
    fn measure(&mut self, network: &Network, options: &[String]) -> Result<(), CliError> {
        trial::form(&mut self.sessions, &self.addresses, network, options, Key::random()?)?;
        let first = &mut self.sessions[0];
        let trips =
            require_all(vec![Outcome { host: first.name().into(), result: trial::ping(first) }])?.concat();
        for (rank, report) in self.reports.iter_mut().enumerate() {
            let Some(trip) = trips.iter().find(|trip| trip.member == trial::node_name(rank)) else {
                continue;
            };
            match first.ask(&Request::Bandwidth(trip.member.clone())) {
                Ok(Bandwidth { error: None, bytes_per_second, .. }) => {
                    report.link = Some(Link { round_trip_us: trip.empty_us, bytes_per_second });
                }
                Ok(Bandwidth { error: Some(error), .. }) | Err(error) => {
                    report.address =
                        Some(Err(format!("a transfer has failed: {error}; check the MTU of the link")));
                }
            }
        }
        Ok(())
    }
}
