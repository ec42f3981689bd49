//! Tests of messages on shared data and of `scifs_where`, on real nodes.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::Signal;
use scifs_client::messages::{self, Audience, Event, Message, Subscription};
use scifs_client::{Access, Error, Segment};
use scifs_harness::{Cluster, TIMEOUT, signal, wait_for};

use super::heap::{assert_error, build};
use super::programs::Driver;

/// Nodes with a file of 1 MiB. Node `n` has the ID `n + 1`.
struct Fixture {
    cluster: Cluster,
    program: PathBuf,
}

impl Fixture {
    fn new(nodes: usize, options: &str) -> Self {
        let cluster = Cluster::with_options(nodes, &format!("memory=128M,{options}"));
        File::create(cluster.path(0, "file")).unwrap().set_len(1 << 20).unwrap();
        Self { program: build(cluster.sandbox(), "gcc", "tests/integration/cli/messages.c"), cluster }
    }

    fn start(&self, node: usize, request: &str, name: &str, protection: i32) -> Driver {
        let mut driver = Driver::start(Command::new(&self.program));
        driver.number(&format!("{request} {} {protection}", self.cluster.path(node, name).display()));
        driver
    }

    fn map(&self, node: usize) -> Driver {
        self.start(node, "map", "file", libc::PROT_READ | libc::PROT_WRITE)
    }

    fn subscriber(&self, node: usize, offset: u64, length: u64) -> Driver {
        let mut driver = self.map(node);
        assert_eq!(driver.call(&format!("subscribe - {offset} {length}")), "0");
        driver
    }
}

fn assert_empty(subscriber: &mut Driver) {
    assert_error(&subscriber.call("receive 0"), libc::ETIMEDOUT, "timed out");
}

#[test]
fn messages_reach_the_overlapping_ranges_after_the_senders_lazy_stores() {
    let fixture = Fixture::new(2, "consistency=lazy,failure_timeout_ms=10000");
    let mut sender = fixture.map(0);
    let mut near = fixture.subscriber(0, 0, 16);
    let mut far = fixture.subscriber(1, 8, 16);
    for value in 1..50 {
        far.send("receive -1");
        assert_eq!(sender.call(&format!("all hello 16 8 {value}")), "1");
        assert_eq!(far.recv(), format!("hello from 1 at 16+8 holds {value}"));
    }
    assert_eq!(sender.call("all nobody 24 8"), "0");
    assert_eq!(sender.call("one nobody 24 8"), "0");
    assert_eq!(sender.call("all both 8 1"), "2");
    for word in ["a", "b", "c", "d"] {
        assert_eq!(sender.call(&format!("one {word} 8 1")), "1");
    }
    for (subscriber, words) in [(&mut near, ["both", "a", "c"]), (&mut far, ["both", "b", "d"])] {
        for word in words {
            assert_eq!(subscriber.call("receive 0"), format!("{word} from 1 at 8+1 holds 0"));
        }
        assert_empty(subscriber);
    }
    far.kill();
    wait_for("the end of the subscription", || (sender.call("all late 16 8") == "0").then_some(()));
}

#[test]
fn waits_end_with_a_message_a_timeout_or_a_signal() {
    let fixture = Fixture::new(2, "failure_timeout_ms=10000");
    let mut sender = fixture.map(0);
    let mut subscriber = fixture.subscriber(1, 0, 8);
    assert_eq!(subscriber.call("poll 10"), "0");
    assert_error(&subscriber.call("receive 10"), libc::ETIMEDOUT, "timed out");
    for (request, response) in [("receive 600000", "x from 1 at 0+8 holds 0"), ("poll -1", "1")] {
        subscriber.send(request);
        assert!(subscriber.is_silent(Duration::from_millis(100)));
        assert_eq!(sender.call("all x 0 8"), "1");
        assert_eq!(subscriber.recv(), response);
    }
    assert_eq!(subscriber.call("receive 0"), "x from 1 at 0+8 holds 0");
    assert_eq!(subscriber.call("poll 0"), "0");

    subscriber.send("receive -1");
    let response = wait_for("the interrupt", || {
        signal(subscriber.pid(), Signal::USR1);
        subscriber.recv_timeout(Duration::from_millis(200))
    });
    assert_error(&response, libc::EINTR, "signal");

    // Ordinary files are always ready.
    let file = fixture.cluster.open(0, "file");
    let mut polled = [PollFd::new(&file, PollFlags::IN | PollFlags::OUT)];
    poll(&mut polled, None).unwrap();
    assert_eq!(polled[0].revents(), PollFlags::IN | PollFlags::OUT);
}

#[test]
fn limits_and_permissions_give_clear_errors_and_a_slow_subscriber_gets_a_gap() {
    let fixture = Fixture::new(2, "failure_timeout_ms=10000");
    let mut sender = fixture.map(0);
    let mut reader = fixture.start(1, "map", "file", libc::PROT_READ);
    let longest = "x".repeat(1024);
    assert_error(&sender.call(&format!("all {longest}x 0 8")), libc::EMSGSIZE, "the limit is 1024");
    assert_error(&sender.call("subscribe - 0 0"), libc::EINVAL, "at least one byte");
    assert_error(&sender.call("all x 1048575 2"), libc::EFAULT, "within a single mapping");
    assert_error(&reader.call("all x 0 8"), libc::EACCES, "write access");
    assert_error(&sender.call("exhaust"), libc::ENOSPC, "512 for each user");
    assert_eq!(sender.recv(), "512");

    assert_eq!(reader.call("subscribe - 8 8"), "0");
    for _ in 0..130 {
        assert_eq!(sender.call(&format!("all {longest} 8 8")), "1");
    }
    assert_ne!(reader.call("receive 0"), "gap");
    assert_eq!(sender.call("all next 8 8"), "1");
    let kept = std::iter::repeat_with(|| reader.call("receive 0")).take_while(|line| line.starts_with("xx"));
    assert_eq!(kept.count(), 119);
    assert_eq!(reader.call("receive 0"), "next from 1 at 8+8 holds 0");
    assert_eq!(fixture.cluster.counter(1, "scifs_message_gaps_total"), 1);
}

#[test]
fn a_transaction_notifies_after_its_commit_or_leaves_a_gap_if_it_dies() {
    let fixture = Fixture::new(2, "failure_timeout_ms=10000");
    let mut subscriber = fixture.start(1, "heap", "heap", 0);
    assert_eq!(subscriber.call("subscribe - 0 64"), "0");
    let mut writer = fixture.start(0, "heap", "heap", 0);
    assert_eq!(writer.call("transact abort 8 8 1"), "1");
    assert_error(&writer.call(&format!("transact {} 8 8 2", "x".repeat(1025))), libc::EMSGSIZE, "limit");
    assert_eq!(writer.call("transact done 0 16 3"), "0");
    assert_eq!(subscriber.call("receive 0"), "done from 1 at 0+16 holds 3");
    writer.kill();
    let mut writer = fixture.start(0, "heap", "heap", 0);
    assert_eq!(writer.call("all check 8 8"), "1");
    assert_eq!(subscriber.call("receive 0"), "check from 1 at 8+8 holds 0");

    for way in ["fork", "die"] {
        let mut victim = fixture.start(0, "heap", "heap", 0);
        let mut witness = fixture.start(1, "heap", "heap", 0);
        assert_eq!(witness.call("subscribe - 0 64"), "0");
        victim.send(&format!("transact {way} 8 8 4"));
        assert_eq!(witness.call("receive -1"), "gap");
    }
}

#[test]
fn subscriptions_outlive_a_join_without_a_gap_and_a_failure_with_one() {
    let mut fixture = Fixture::new(3, "");
    let mut subscriber = fixture.subscriber(0, 0, 8);
    let _doomed = fixture.subscriber(2, 0, 8);
    fixture.cluster.add();
    let mut sender = fixture.map(3);
    assert_eq!(sender.call("all joined 0 8"), "2");
    assert_eq!(subscriber.call("receive 0"), "joined from 4 at 0+8 holds 0");

    fixture.cluster.kill(2);
    assert_eq!(fixture.cluster.expel_during(2, || sender.call("all unlucky 0 8")), "1");
    assert_eq!(sender.call("all after 0 8"), "1");
    let before: Vec<_> = std::iter::repeat_with(|| subscriber.call("receive 0"))
        .take_while(|line| line == "gap" || line.starts_with("unlucky"))
        .collect();
    assert_eq!(before.last().unwrap(), "gap");
    assert_eq!(sender.call("all last 0 8"), "1");
    assert_eq!(subscriber.call("receive 0"), "last from 4 at 0+8 holds 0");
}

#[test]
fn an_expelled_node_ends_its_subscriptions_with_an_error() {
    let fixture = Fixture::new(3, "");
    let mut subscriber = fixture.subscriber(2, 0, 8);
    subscriber.send("poll -1");
    fixture.cluster.signal(2, Signal::STOP);
    fixture.cluster.expel(2);
    fixture.cluster.signal(2, Signal::CONT);
    assert_eq!(subscriber.recv(), "1");
    assert_error(&subscriber.call("receive -1"), libc::EIO, "subscribe again");
}

#[test]
fn where_names_the_node_with_the_most_pages_and_moves_none() {
    let fixture = Fixture::new(2, "failure_timeout_ms=10000");
    let mut asker = fixture.map(0);
    assert_error(&asker.call("where - 0 1048576"), libc::ENODATA, "no node holds");
    fixture.cluster.open(0, "file").write_all_at(&[1; 8192], 0).unwrap();
    fixture.cluster.open(1, "file").write_all_at(&[1; 65536], 524_288).unwrap();
    for _ in 0..2 {
        assert_eq!(asker.call("where - 0 8192"), "1");
        assert_eq!(asker.call("where - 0 1048576"), "2");
        assert_eq!(asker.call("where - 524288 1"), "2");
    }
    fixture.cluster.open(0, "file").read_exact_at(&mut [0], 524_288).unwrap();
    assert_eq!(asker.call("where - 524288 1"), "1");
    assert_eq!(fixture.map(1).call("where - 524288 1"), "2");
}

#[test]
fn rust_programs_exchange_messages_between_mappings_at_different_addresses() {
    let cluster = Cluster::new(2);
    File::create(cluster.path(0, "file")).unwrap().set_len(4096).unwrap();
    let map = |node| Segment::map_anywhere(cluster.path(node, "file"), Access::ReadWrite).unwrap();
    let [here, there] = [0, 1].map(map);
    let subscription = Subscription::new(there.address() + 100, 100).unwrap();
    assert_eq!(messages::send(here.address() + 96, 8, b"hello", Audience::All), Ok(1));
    let node = messages::local_node(here.address()).unwrap();
    let message = Message { address: there.address() + 96, length: 8, node, payload: b"hello".to_vec() };
    assert_eq!(subscription.receive(Some(TIMEOUT)), Ok(Event::Message(message)));
    assert_eq!(subscription.receive(Some(Duration::ZERO)), Err(Error::TimedOut));
}
