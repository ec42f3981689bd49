//! The first process of a rank other than 0. It forks a *worker* for each process of rank 0 that connects.

#![allow(unsafe_code)]

use std::collections::VecDeque;
use std::io::{ErrorKind, Read};
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsFd, OwnedFd};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::net::{self, Shutdown};
use rustix::process::{self, Pid, PidfdFlags, Resource, Rlimit, Signal, WaitOptions};
use scifs_channel::{GREETING_BYTES, Greeted};
use scifs_processor::Processor;
use scifs_spread_abi::Settings;

use crate::broker::{Broker, Client};
use crate::cpu::{self, Action};
use crate::link::{Key, Link, Route};
use crate::memory::budget;
use crate::report::{self, OrFail};
use crate::wire::{Hello, Reply};
use crate::{foresight, remote};

/// A further connection that has not shown the key evicts the oldest.
const STRANGERS_MAX: usize = 128;

struct Stranger {
    stream: TcpStream,
    /// The route, and then the greeting.
    opening: [u8; size_of::<Route>() + GREETING_BYTES],
    received: usize,
}

struct Worker {
    id: Pid,
    pidfd: OwnedFd,
}

struct Listener<'a> {
    settings: &'a Settings,
    key: Key,
    /// This is `None` once the rank has retired.
    socket: Option<TcpListener>,
    strangers: VecDeque<Stranger>,
    workers: Vec<Worker>,
    /// A worker has none.
    broker: Option<Broker>,
    client: Client,
}

pub(crate) fn serve(settings: &Settings) -> ! {
    let socket =
        TcpListener::from(report::inherit(settings.listener.ok_or("there is none").or_fail("listen")));
    socket.set_nonblocking(true).or_fail("configure a socket");
    let key = Key::read(&settings.job_file).or_fail("read the job's key");
    // Workers fork, and may end before their children.
    process::set_child_subreaper(Some(process::getpid())).or_fail("adopt processes");
    // Each worker and each source of the store takes a descriptor.
    let limit = process::getrlimit(Resource::Nofile);
    process::setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).or_fail("raise a limit");
    if settings.options.hosts_dir.is_some() {
        // A shutdown signals all processes. The rank's supervisor ends these once the program has left.
        for signal in [libc::SIGHUP, libc::SIGTERM] {
            cpu::swap_action(signal, Some(&Action { handler: libc::SIG_IGN, ..Action::default() }))
                .or_fail("ignore a signal");
        }
    }
    // The workers inherit these.
    Processor::of_this_machine();
    budget::open_gauge();
    foresight::share_facts_of_rank();
    let (broker, client) = Broker::new().or_fail("create a socket");
    let mut listener = Listener {
        settings,
        key,
        socket: Some(socket),
        strangers: VecDeque::new(),
        workers: Vec::new(),
        broker: Some(broker),
        client,
    };
    loop {
        listener.wait();
        listener.check_workers();
        listener.broker().serve();
        listener.accept();
        listener.read_greetings();
    }
}

impl Listener<'_> {
    fn broker(&mut self) -> &mut Broker {
        self.broker.as_mut().expect("this is no worker")
    }

    /// Waits until there is something to do. The launcher closes the standard input when the job has ended.
    fn wait(&self) {
        let descriptors = [rustix::stdio::stdin()]
            .into_iter()
            .chain(self.socket.iter().map(AsFd::as_fd))
            .chain(self.broker.iter().map(Broker::socket))
            .chain(self.strangers.iter().map(|stranger| stranger.stream.as_fd()))
            .chain(self.workers.iter().map(|worker| worker.pidfd.as_fd()));
        let mut polled: Vec<_> = descriptors.map(|it| PollFd::from_borrowed_fd(it, PollFlags::IN)).collect();
        rustix::io::retry_on_intr(|| poll(&mut polled, None)).or_fail("wait for connections");
        if !polled[0].revents().is_empty() {
            std::process::exit(0);
        }
    }

    /// Ends this process in the same way as a worker that has failed, so that the launcher ends the job. With
    /// `--hosts`, only the process that has used the worker ends.
    fn check_workers(&mut self) {
        let mut has_ended = false;
        while let Ok(Some((id, status))) = process::wait(WaitOptions::NOHANG) {
            if status.exit_status() != Some(0) && self.settings.options.hosts_dir.is_none() {
                let signal = status.terminating_signal().and_then(Signal::from_named_raw);
                process::kill_process(process::getpid(), signal.unwrap_or(Signal::KILL))
                    .or_fail("end the rank");
                std::process::exit(1);
            }
            self.workers.retain(|worker| worker.id != id);
            has_ended = true;
        }
        if has_ended {
            self.broker().tidy();
        }
    }

    fn accept(&mut self) {
        let Some(socket) = &self.socket else { return };
        match socket.accept() {
            Ok((stream, _)) if stream.set_nonblocking(true).is_ok() => {
                if self.strangers.len() == STRANGERS_MAX {
                    self.strangers.pop_front();
                }
                self.strangers.push_back(Stranger { stream, opening: [0; _], received: 0 });
            }
            // A worker has shut the socket down.
            Err(error) if error.kind() == ErrorKind::InvalidInput => {
                self.socket = None;
                self.strangers.clear();
            }
            _ => {}
        }
    }

    fn read_greetings(&mut self) {
        for _ in 0..self.strangers.len() {
            let Some(mut stranger) = self.strangers.pop_front() else { return };
            match stranger.stream.read(&mut stranger.opening[stranger.received..]) {
                Ok(bytes @ 1..) => stranger.received += bytes,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Ok(0) | Err(_) => continue,
            }
            if stranger.received < stranger.opening.len() {
                self.strangers.push_back(stranger);
                continue;
            }
            let route = Route(*stranger.opening.first_chunk().expect("the route is first"));
            let greeting = stranger.opening.last_chunk().expect("the greeting is last");
            match self.key.check(greeting) {
                Some(greeted) if route == Route::NEW_WORKER => self.start_worker(greeted, stranger.stream),
                Some(_) => self.broker().hand_over(route, &stranger.stream, greeting),
                None => {}
            }
        }
    }

    fn start_worker(&mut self, greeted: Greeted, stream: TcpStream) {
        let parent = process::getpid();
        // SAFETY: this process has a single thread.
        let id = unsafe { libc::fork() };
        if id < 0 {
            // The process of rank 0 finds its connection closed, and says that it stays there.
            return;
        }
        if let Some(id) = Pid::from_raw(id) {
            let pidfd = process::pidfd_open(id, PidfdFlags::empty()).or_fail("watch a process");
            return self.workers.push(Worker { id, pidfd });
        }
        process::set_parent_process_death_signal(Some(Signal::KILL)).or_fail("watch the rank");
        self.strangers.clear();
        self.workers.clear();
        self.broker = None;
        if self.settings.options.hosts_dir.is_some() {
            report::forget_launcher();
        }
        if process::getppid() == Some(parent) {
            // The process of rank 0 may end at any time, and then no longer needs this one.
            let _ = self.work(greeted, stream);
        }
        // SAFETY: the call takes no pointers. Unlike exit(3), it runs no handlers beside the other threads.
        unsafe { libc::_exit(0) }
    }

    fn work(&mut self, greeted: Greeted, stream: TcpStream) -> std::io::Result<()> {
        let mut link = Link::answer(greeted, stream)?;
        let hello = link.receiver.receive()?;
        let socket = self.socket.take();
        match hello {
            Hello::Retire => {
                // This fails only if another worker has done it.
                let _ = socket.map(|socket| net::shutdown(socket, Shutdown::Both));
                link.sender.send(&Reply::Done)
            }
            hello => {
                drop(socket);
                remote::serve(self.settings, link, hello, &self.client, &self.key)
            }
        }
    }
}
