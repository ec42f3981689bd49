//! The *tether*: the connection that replaces ssh's streams once a job runs. ssh may share its connection with a
//! terminal that the user closes, and may be configured to give up after seconds of silence.
//!
//! It is an encrypted channel from the launcher to a helper. The first byte of each message is a [`Kind`].

use std::fs::File;
use std::io::{self, BufReader, PipeReader, Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, select};
use rustix::stdio::{dup2_stderr, dup2_stdout};
use scios_machine::tcp;

use super::output::Diagnostics;
use super::protocol::Request;
use super::session::Session;
use crate::cluster::{Channel, Key, Network, Patience};

const PIECE_BYTES: usize = 32 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// From the launcher: the assignment, and then signals.
    Input,
    /// From the launcher: nobody reads the standard output any more.
    BrokenPipe,
    Output,
    Errors,
    /// The helper's exit code, which is the last message.
    Exit,
}

impl Kind {
    const ALL: [Self; 5] = [Self::Input, Self::BrokenPipe, Self::Output, Self::Errors, Self::Exit];
}

fn send(channel: &Channel, kind: Kind, data: &[u8]) -> io::Result<()> {
    channel.send_bytes(&[&[kind as u8], data].concat())
}

/// Returns `None` once the connection has ended.
fn receive(channel: &Channel) -> Option<(Kind, Vec<u8>)> {
    let message = channel.receive_bytes().ok()?;
    let (kind, data) = message.split_first()?;
    Some((*Kind::ALL.get(usize::from(*kind))?, data.into()))
}

/// The standard input of a helper.
#[derive(Clone, Debug)]
pub(super) struct Input(Channel);

impl Write for &Input {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let piece = &data[..data.len().min(PIECE_BYTES)];
        send(&self.0, Kind::Input, piece).map(|()| piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The launcher's end.
pub(super) struct Tether {
    pub(super) input: Input,
    pub(super) output: BufReader<UnixStream>,
    pub(super) diagnostics: Arc<Diagnostics>,
    /// Receives the helper's exit code once its standard error has been printed, or nothing if it is lost.
    pub(super) exit: Receiver<u8>,
}

impl Tether {
    pub(super) fn tie(
        session: &mut Session,
        address: IpAddr,
        network: &Network,
        patience: Patience,
        timeout: Duration,
    ) -> Result<Self, String> {
        let key = Key::random().map_err(|error| error.to_string())?;
        let port = session.ask(&Request::Tether { network: network.clone(), key, timeout })?;
        let tied =
            Channel::connect_within(SocketAddr::new(address, port), &key, timeout).and_then(|channel| {
                channel.send(&());
                tcp::outlast_outages(channel.socket(), patience.limit());
                Self::follow(channel)
            });
        tied.map_err(|error| format!("cannot connect to its port {port}: {error}; check the network"))
    }

    fn follow(channel: Channel) -> io::Result<Self> {
        let (output, stdout) = UnixStream::pair()?;
        let (errors, stderr) = UnixStream::pair()?;
        let diagnostics = Arc::new(Diagnostics::default());
        diagnostics.release();
        let (exited, exit) = bounded(1);
        let input = Input(channel.clone());
        let printer = thread::spawn({
            let diagnostics = Arc::clone(&diagnostics);
            move || diagnostics.read_from(&errors)
        });
        thread::spawn(move || {
            let code = distribute(&channel, stdout, stderr);
            // A panic has already been printed, and sending fails only if nobody cares any more.
            let _ = printer.join();
            if let Some(code) = code {
                let _ = exited.send(code);
            }
        });
        Ok(Self { input, output: BufReader::new(output), diagnostics, exit })
    }
}

impl Drop for Tether {
    fn drop(&mut self) {
        self.input.0.close();
    }
}

/// Passes on what a helper sends, and returns its exit code.
fn distribute(channel: &Channel, mut stdout: UnixStream, mut stderr: UnixStream) -> Option<u8> {
    let mut is_broken = false;
    loop {
        match receive(channel)? {
            (Kind::Output, data) if !is_broken && stdout.write_all(&data).is_err() => {
                is_broken = true;
                // The next message shows whether the connection has ended.
                let _ = send(channel, Kind::BrokenPipe, &[]);
            }
            (Kind::Errors, data) => stderr.write_all(&data).ok()?,
            (Kind::Exit, data) => return data.first().copied(),
            _ => {}
        }
    }
}

/// The helper's end. While it exists, this process's standard output and error lead to the launcher.
pub(super) struct HelperEnd {
    channel: Channel,
    /// Nothing is sent through these. They close when all output has been sent, and when the launcher is gone.
    drained: Receiver<()>,
    cut: Receiver<()>,
}

impl HelperEnd {
    /// Also returns the input from the launcher, which ends if that is killed.
    pub(super) fn new(channel: Channel) -> io::Result<(Self, PipeReader)> {
        // The hub judges whether a host is lost. The launcher may be stopped, or wait for its reader, for any time.
        tcp::outlast_outages(channel.socket(), Duration::MAX);
        let (input, mut stdin) = io::pipe()?;
        let (output, stdout) = io::pipe()?;
        let (errors, stderr) = io::pipe()?;
        dup2_stdout(stdout)?;
        dup2_stderr(stderr)?;
        let is_broken = Arc::new(AtomicBool::new(false));
        let (draining, drained) = bounded(0);
        forward(output, &channel, Kind::Output, Arc::clone(&is_broken), draining.clone());
        forward(errors, &channel, Kind::Errors, Arc::default(), draining);
        let (tied, cut) = bounded(0);
        thread::spawn({
            let channel = channel.clone();
            move || {
                while let Some((kind, data)) = receive(&channel) {
                    match kind {
                        Kind::BrokenPipe => is_broken.store(true, SeqCst),
                        // The reader is gone only if this process is about to exit.
                        _ => drop(stdin.write_all(&data)),
                    }
                }
                drop(tied);
            }
        });
        Ok((Self { channel, drained, cut }, input))
    }

    /// Sends the rest of the output, and then the exit code.
    pub(super) fn finish(self, code: u8) -> io::Result<()> {
        // Nothing else would end this process if the launcher's host is gone.
        tcp::restore_defaults(self.channel.socket());
        let nowhere = File::options().write(true).open("/dev/null")?;
        dup2_stdout(&nowhere)?;
        dup2_stderr(&nowhere)?;
        select! {
            recv(self.drained) -> _ => {}
            // A frozen process may still have the pipes.
            recv(self.cut) -> _ => {}
        }
        send(&self.channel, Kind::Exit, &[code])
    }
}

/// Sends what arrives in a pipe. Closing that early gives its writers SIGPIPE.
fn forward(
    mut pipe: PipeReader,
    channel: &Channel,
    kind: Kind,
    is_broken: Arc<AtomicBool>,
    draining: Sender<()>,
) {
    let channel = channel.clone();
    thread::spawn(move || {
        let mut piece = vec![0; PIECE_BYTES];
        loop {
            match pipe.read(&mut piece) {
                Ok(bytes @ 1..)
                    if !is_broken.load(SeqCst) && send(&channel, kind, &piece[..bytes]).is_ok() => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                _ => return drop(draining),
            }
        }
    });
}
