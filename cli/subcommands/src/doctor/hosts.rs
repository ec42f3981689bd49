//! `scifs doctor --hosts`: one table with what a job needs on each host.

use scifs_command::{CliError, print, print_json};
use scifs_control::exit::Exit;
use scifs_jobs::hosts::examination::{self, HostReport, Link};
use serde::Serialize;
use serde_json::json;

use super::{Args, Check, Outcome, Status};

const COLUMNS: [&str; 10] =
    ["host", "cpus", "system", "fuse", "spread", "processor", "java", "network", "round trip", "rate"];
const EVERY_JOB: &str = "every job";

#[derive(Serialize)]
struct Row {
    host: String,
    cpus: Option<usize>,
    checks: Vec<Finding>,
    link: Option<Link>,
}

type Finding = super::Finding<&'static str>;

impl Row {
    fn new(report: HostReport, require: &[Check]) -> Self {
        let passed = |step: Result<(), String>| step.map(|()| "ok".to_owned());
        let mut checks = Vec::new();
        let mut add = |name, needed_for, is_required, outcome: Option<Outcome>| {
            checks.extend(outcome.map(|outcome| Finding::new(name, needed_for, &outcome, is_required)));
        };
        add(
            "system",
            EVERY_JOB,
            true,
            report.start.map(|step| step.map(|release| format!("Linux {release}"))),
        );
        add("fuse", EVERY_JOB, true, report.mount.map(passed));
        add("spread", "scifs spread", require.contains(&Check::Userfaultfd), report.native_job.map(passed));
        let threads = "the threads of scifs spread, which uses only the memory of this host otherwise";
        add("processor", threads, false, report.processor.map(passed));
        add(
            "java",
            "scifs java",
            require.contains(&Check::Java),
            report.search.map(|step| passed(step.map(drop))),
        );
        add("network", EVERY_JOB, true, report.address.map(|step| step.map(|ip| ip.to_string())));
        Self { host: report.name, cpus: report.cpus, checks, link: report.link }
    }

    fn cell(&self, column: &str) -> Option<String> {
        match column {
            "host" => Some(self.host.clone()),
            "cpus" => self.cpus.map(|cpus| cpus.to_string()),
            "round trip" => self.link.map(|link| format!("{:.0} µs", link.round_trip_us)),
            "rate" => self.link.map(|link| format!("{:.2} Gbit/s", link.bytes_per_second as f64 * 8.0 / 1e9)),
            _ => self.checks.iter().find(|finding| finding.name == column).map(|finding| {
                match finding.status {
                    Status::Ok => finding.detail.clone(),
                    Status::Warning => "no".into(),
                    Status::Error => "ERROR".into(),
                }
            }),
        }
    }

    fn is_ready(&self) -> bool {
        self.checks.iter().all(|finding| finding.status != Status::Error)
    }
}

pub(super) fn run(args: &Args) -> Result<(), CliError> {
    let known = [Check::Fuse, Check::Userfaultfd, Check::Java, Check::Rdma];
    if !args.require.iter().all(|check| known.contains(check)) {
        let message = format!("with --hosts, --require takes only {}", known.map(Check::name).join(", "));
        return Err(CliError::Reported { message, exit: Exit::Usage });
    }
    let search = scifs_launcher::jdk_search();
    let mut found = examination::examine(&args.hosts, &args.network, search.as_deref().ok())?;
    if let Err(error) = search {
        found.hosts[0].search = Some(Err(error.to_string()));
    }
    let rows: Vec<_> = found.hosts.into_iter().map(|report| Row::new(report, &args.require)).collect();
    let mut unfit: Vec<_> = rows.iter().filter(|row| !row.is_ready()).map(|row| row.host.as_str()).collect();
    if args.require.contains(&Check::Rdma) && !found.is_rdma {
        unfit.push("RDMA");
    }
    if args.json {
        let fabric = found.transport.map(|_| if found.is_rdma { "verbs" } else { "tcp" });
        print_json(&json!({ "ready": unfit.is_empty(), "fabric": fabric, "hosts": rows }));
    } else {
        print(&table(&rows));
        if let Some(transport) = found.transport {
            print(&format!("\nThe links to {} are measured over {transport}.", rows[0].host));
        }
        print_problems(&rows);
    }
    if unfit.is_empty() {
        return Ok(());
    }
    let message = format!("not ready: {}; apply the fixes, and run scifs doctor again", unfit.join(", "));
    Err(CliError::Reported { message, exit: Exit::System })
}

fn table(rows: &[Row]) -> String {
    let mut lines = vec![String::new(); rows.len() + 1];
    for column in COLUMNS {
        let mut cells = vec![column.to_owned()];
        cells.extend(rows.iter().map(|row| row.cell(column).unwrap_or_else(|| "-".into())));
        let width = cells.iter().map(|cell| cell.chars().count()).max().unwrap_or(0);
        for (line, cell) in lines.iter_mut().zip(cells) {
            line.push_str(&format!("{cell:<width$}  "));
        }
    }
    lines.iter().map(|line| line.trim_end()).collect::<Vec<_>>().join("\n")
}

fn print_problems(rows: &[Row]) {
    for row in rows {
        for finding in row.checks.iter().filter(|finding| finding.status != Status::Ok) {
            print(&format!("\n{}: {}\n  needed for: {}", row.host, finding.detail, finding.needed_for));
            if let Some(fix) = &finding.fix {
                print(&format!("  fix: {fix}"));
            }
        }
    }
}
