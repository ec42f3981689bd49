//! Threads that read a guest's serial ports and send events to the session.

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::thread;

use crossbeam_channel::Sender;

use super::machine::Ports;
use super::stream::{Plain, Prefixed, Sink, copy_until_end};

/// An event from a port reader.
#[derive(Debug)]
pub(super) enum Event {
    Booted,
    Stage(String),
    Failed(String),
    Exit(u8),
    OutputEnd,
    /// The control port closed because QEMU exited. All that the guest has reported on it came before.
    Lost,
}

/// Starts the readers of a guest's three ports.
pub(super) fn read_ports(ports: Ports, node: usize, nodes: u8, end: &str, events: &Sender<(usize, Event)>) {
    let prefix = if nodes > 1 { Some(format!("{node}| ")) } else { None };
    let sender = events.clone();
    thread::spawn(move || read_control(ports.control, node, &sender));
    spawn_copy(ports.out, io::stdout(), prefix.clone(), node, end, events);
    spawn_copy(ports.err, io::stderr(), prefix, node, end, events);
}

/// Parses the control port's lines into events. Sends fail only after the session has finished.
fn read_control(port: UnixStream, node: usize, events: &Sender<(usize, Event)>) {
    for line in BufReader::new(port).lines() {
        let Ok(line) = line else { break };
        let event = match line.split_once(' ') {
            None if line == "booted" => Event::Booted,
            Some(("stage", text)) => Event::Stage(text.into()),
            Some(("exit", code)) => match code.parse() {
                Ok(code) => Event::Exit(code),
                Err(_) => Event::Failed(format!("the guest reported an invalid exit code: {code}")),
            },
            Some(("failed", text)) => Event::Failed(text.into()),
            _ => Event::Failed(format!("unknown control message from the guest: {line}")),
        };
        let _ = events.send((node, event));
    }
    let _ = events.send((node, Event::Lost));
}

fn spawn_copy<W: Write + Send + 'static>(
    port: UnixStream,
    to: W,
    prefix: Option<String>,
    node: usize,
    end: &str,
    events: &Sender<(usize, Event)>,
) {
    let end = end.as_bytes().to_vec();
    let events = events.clone();
    thread::spawn(move || {
        let event = match prefix {
            Some(prefix) => copy(port, &end, &mut Prefixed::new(prefix, to)),
            None => copy(port, &end, &mut Plain(to)),
        };
        if let Some(event) = event {
            let _ = events.send((node, event));
        }
    });
}

fn copy(port: UnixStream, end: &[u8], sink: &mut impl Sink) -> Option<Event> {
    match copy_until_end(port, end, sink) {
        Ok(true) => Some(Event::OutputEnd),
        // QEMU has exited, which the reader of the control port reports.
        Ok(false) => None,
        Err(error) => Some(Event::Failed(format!("failed to forward output: {error}"))),
    }
}
