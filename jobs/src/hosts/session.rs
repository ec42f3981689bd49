//! Logs in to all hosts, and talks to their helpers.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;
use std::{panic, thread};

use scifs_command::CliError;
use scifs_control::tools::SELF_EXE;
use serde::de::DeserializeOwned;

use super::HostList;
use super::bundle::Bundle;
use super::error::Outcome;
use super::list::HostSettings;
use super::protocol::{Facts, HELPER_COMMAND, Request};
use super::ssh::{Connection, Destination, Prompts, Silence};
use crate::cluster::host_name;
use crate::lines;

/// The connection to the helper on one host.
pub(super) struct Session {
    /// The name that the user has given.
    name: String,
    is_local: bool,
    connection: Connection,
    facts: Facts,
    settings: HostSettings,
}

impl Session {
    fn greet(name: &str, is_local: bool, mut connection: Connection) -> Result<Self, String> {
        let facts = match connection.receive() {
            Ok(line) => parse(&line)?,
            Err(Silence::Ended(words)) => {
                return Err(format!(
                    "SciFS cannot start there ({words}); if its glibc is too old, leave it out, or use a SciFS \
                     that was built on the oldest host"
                ));
            }
            Err(silence) => return Err(silence.to_string()),
        };
        connection.diagnostics.release();
        Ok(Self { name: name.into(), is_local, connection, facts, settings: HostSettings::default() })
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn is_local(&self) -> bool {
        self.is_local
    }

    pub(super) fn facts(&self) -> &Facts {
        &self.facts
    }

    pub(super) fn settings(&self) -> &HostSettings {
        &self.settings
    }

    fn with_settings(self, settings: &HostSettings) -> Self {
        Self { settings: settings.clone(), ..self }
    }

    pub(super) fn ask<T: DeserializeOwned>(&mut self, request: &Request) -> Result<T, String> {
        lines::send(self.connection.input(), request);
        parse(&self.connection.receive().map_err(|silence| silence.to_string())?)
    }

    pub(super) fn reset(&mut self) -> Result<(), String> {
        self.ask::<Facts>(&Request::Reset).map(drop)
    }

    /// Returns the connection, of which a running job no longer needs or prints anything. The login lasts as long
    /// as that, because some systems kill a user's processes or unmount the home after the last one.
    pub(super) fn into_connection(self) -> Connection {
        self.connection.diagnostics.hold();
        self.connection
    }
}

fn parse<T: DeserializeOwned>(line: &str) -> Result<T, String> {
    serde_json::from_str(line).map_err(|error| format!("its answer is malformed: {error}"))?
}

/// Performs a step on all hosts at once. It gets the index of the host.
pub(super) fn on_each<T: Send>(
    sessions: &mut [Session],
    step: impl Fn(usize, &mut Session) -> Result<T, String> + Sync,
) -> Vec<Outcome<T>> {
    in_parallel(sessions.iter_mut().enumerate(), |(index, session)| Outcome {
        host: session.name.clone(),
        result: step(index, session),
    })
}

pub(super) fn in_parallel<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    work: impl Fn(I) -> T + Sync,
) -> Vec<T> {
    thread::scope(|scope| {
        let threads: Vec<_> = items.into_iter().map(|item| scope.spawn(|| work(item))).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|cause| panic::resume_unwind(cause)))
            .collect()
    })
}

/// Starts a helper on each machine, once. This machine comes first.
pub(super) fn open_all(hosts: &HostList, timeout: Duration) -> Result<Vec<Outcome<Session>>, CliError> {
    let listed = hosts.read()?;
    let bundle = Bundle::read()?;
    let attempts = in_parallel(&listed, |host| {
        let destination = Destination::new(&host.name);
        if destination.is_this_machine() {
            return None;
        }
        let login = Login::attempt(&destination, &bundle, Prompts::Forbidden, timeout);
        Some((destination, login))
    });
    let mut local_settings = HostSettings::default();
    let mut logins = Vec::new();
    for (host, attempt) in listed.iter().zip(attempts) {
        let Some((destination, mut login)) = attempt else {
            local_settings.complete(&host.settings);
            continue;
        };
        // The user can answer only one question at a time.
        if matches!(&login, Err(Silence::Ended(words)) if destination.could_prompt(words)) {
            login = Login::attempt(&destination, &bundle, Prompts::Allowed, timeout);
        }
        logins.push((destination, login, &host.settings));
    }
    let local = open_local(timeout).map(|session| session.with_settings(&local_settings));
    let mut outcomes = vec![Outcome { host: host_name(), result: local }];
    outcomes.extend(in_parallel(logins, |(destination, login, settings)| {
        let login = login.map_err(|silence| destination.explain_failure(&silence));
        let session = login.and_then(|login| login.start_helper(&destination.name, &bundle));
        Outcome { host: destination.name, result: session.map(|session| session.with_settings(settings)) }
    }));
    Ok(merge_aliases(outcomes))
}

/// Keeps the first session of each machine, which may have several names.
fn merge_aliases(outcomes: Vec<Outcome<Session>>) -> Vec<Outcome<Session>> {
    let mut merged: Vec<Outcome<Session>> = Vec::new();
    for outcome in outcomes {
        let mut sessions = merged.iter_mut().filter_map(|earlier| earlier.result.as_mut().ok());
        if let Ok(session) = &outcome.result
            && let Some(first) = sessions.find(|first| first.facts.host == session.facts.host)
        {
            first.settings.complete(&session.settings);
        } else {
            merged.push(outcome);
        }
    }
    merged
}

fn open_local(timeout: Duration) -> Result<Session, String> {
    let mut helper = Command::new(SELF_EXE);
    helper.arg0("scifs").arg(HELPER_COMMAND).env_remove("SSH_CONNECTION");
    let connection = Connection::start(helper).map_err(|error| format!("cannot start a process: {error}"))?;
    connection.set_timeout(timeout);
    Session::greet(&host_name(), true, connection)
}

/// A shell that has begun the script of the [`Bundle`].
struct Login {
    connection: Connection,
    greeting: String,
}

impl Login {
    fn attempt(
        destination: &Destination,
        bundle: &Bundle,
        prompts: Prompts,
        timeout: Duration,
    ) -> Result<Self, Silence> {
        let connected = destination.connect(prompts);
        let mut connection = connected.map_err(|error| Silence::Ended(format!("cannot run ssh: {error}")))?;
        match prompts {
            Prompts::Forbidden => connection.set_timeout(timeout),
            Prompts::Allowed => connection.diagnostics.release(),
        }
        connection.send_text(&bundle.script());
        let greeting = connection.receive()?;
        connection.set_timeout(timeout);
        Ok(Self { connection, greeting })
    }

    fn start_helper(mut self, name: &str, bundle: &Bundle) -> Result<Session, String> {
        bundle.install(name, &mut self.connection, &self.greeting)?;
        Session::greet(name, false, self.connection)
    }
}
