//! Reading and writing an unlinked file through the gateways of the nodes.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::thread;

use rustix::fs::{FallocateFlags, XattrFlags, fallocate, fsetxattr};
use rustix::io::Errno;
use scifs_client::gateway::{self, Ticket};
use scifs_gateway::{DATA_BYTES_MAX, MAGIC, Opening, Reply, Request, Signer};
use scifs_harness::files::{MIB, pattern};
use scifs_harness::{Cluster, Sandbox, TIMEOUT, assert_success, wait_for};
use zerocopy::IntoBytes;

use super::spill::corrupt_spill_file;

const SLOT: usize = 256 << 10;
const EXTENT_SLOTS: u32 = 8;
const FILE_BYTES: u64 = 4 << 40;

/// A blocking connection to a gateway.
struct Client {
    stream: TcpStream,
    signer: Signer,
}

impl Client {
    fn new(file: &File, node: usize) -> Self {
        Self::with_ticket(&ticket(file, node).unwrap())
    }

    fn with_ticket(ticket: &Ticket) -> Self {
        let mut client = Self::without_opening(ticket);
        client.stream.write_all(Opening { magic: MAGIC, ticket: ticket.id.into() }.as_bytes()).unwrap();
        client
    }

    fn without_opening(ticket: &Ticket) -> Self {
        let stream = TcpStream::connect(ticket.address).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self { stream, signer: Signer::new(&ticket.key) }
    }

    fn send(&mut self, operation: u32, offset: u64, bytes: usize) -> io::Result<()> {
        self.stream.write_all(self.signer.request(operation, offset, bytes as u32).as_bytes())
    }

    fn send_write(&mut self, slot: u32, data: &[u8]) -> io::Result<()> {
        self.send(Request::WRITE, offset_of(slot), data.len())?;
        self.stream.write_all(data)
    }

    fn status(&mut self) -> io::Result<u32> {
        let mut reply = Reply { status: 0.into() };
        self.stream.read_exact(reply.as_mut_bytes())?;
        Ok(reply.status.get())
    }

    fn try_write(&mut self, slot: u32, round: u32) -> io::Result<u32> {
        self.send_write(slot, &contents(slot, round))?;
        self.status()
    }

    fn write(&mut self, slot: u32, round: u32) -> u32 {
        self.try_write(slot, round).unwrap()
    }

    /// Writes slots without waiting for each reply.
    #[track_caller]
    fn write_all(&mut self, slots: std::ops::Range<u32>, round: u32) {
        for slot in slots.clone() {
            self.send_write(slot, &contents(slot, round)).unwrap();
        }
        for slot in slots {
            assert_eq!(self.status().unwrap(), Reply::DONE, "slot {slot}");
        }
    }

    /// Writes slots from `first` on until the node is full, and returns the one that it has refused.
    fn fill(&mut self, first: u32) -> u32 {
        let mut slot = first;
        loop {
            match self.write(slot, 0) {
                Reply::DONE => slot += 1,
                Reply::FULL => return slot,
                status => panic!("slot {slot} got status {status}"),
            }
        }
    }

    fn receive_slot(&mut self) -> Result<Vec<u8>, u32> {
        let status = self.status().unwrap();
        if status != Reply::DONE {
            return Err(status);
        }
        let mut data = vec![0; SLOT];
        self.stream.read_exact(&mut data).unwrap();
        Ok(data)
    }

    fn read(&mut self, slot: u32) -> Result<Vec<u8>, u32> {
        self.send(Request::READ, offset_of(slot), SLOT).unwrap();
        self.receive_slot()
    }

    /// Reads slots without waiting for each reply.
    #[track_caller]
    fn check(&mut self, slots: std::ops::Range<u32>, round: u32) {
        for slot in slots.clone() {
            self.send(Request::READ, offset_of(slot), SLOT).unwrap();
        }
        for slot in slots {
            assert_eq!(
                self.receive_slot().map(|data| data == contents(slot, round)),
                Ok(true),
                "slot {slot}"
            );
        }
    }

    #[track_caller]
    fn assert_closed(mut self) {
        let error = self.status().unwrap_err();
        assert!(
            matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset),
            "{error}"
        );
    }
}

fn offset_of(slot: u32) -> u64 {
    u64::from(slot) * SLOT as u64
}

fn contents(slot: u32, round: u32) -> Vec<u8> {
    pattern(round << 24 | slot, SLOT)
}

/// Members are numbered from 1, in the order in which they have joined.
fn member_of(node: usize) -> u32 {
    node as u32 + 1
}

fn ticket(file: &File, node: usize) -> Result<Ticket, Errno> {
    gateway::ticket(file.as_fd(), member_of(node)).map_err(|error| error.errno())
}

fn members(file: &File) -> Vec<u32> {
    let mut members: Vec<_> =
        gateway::stores(file.as_fd()).unwrap().iter().map(|store| store.member).collect();
    members.sort_unstable();
    members
}

fn unlinked_file(cluster: &Cluster, node: usize) -> File {
    let file = cluster.open(node, "file");
    fs::remove_file(cluster.path(node, "file")).unwrap();
    file.set_len(FILE_BYTES).unwrap();
    file
}

/// Returns the size of the pages in a node's memory.
fn used_bytes(cluster: &Cluster, node: usize) -> u64 {
    cluster.status(node)["memory"]["segments_bytes"].as_u64().unwrap()
}

#[test]
fn pages_stay_on_the_node_that_has_written_them_until_the_file_is_closed() {
    let cluster = Cluster::new(2);
    let file = unlinked_file(&cluster, 0);
    let last = (FILE_BYTES / SLOT as u64) as u32;
    let [mut local, mut remote] = [0, 1].map(|node| Client::new(&file, node));
    local.write_all(last - 8..last, 1);
    for round in 0..3 {
        remote.write_all(0..40, round);
        Client::new(&file, 1).check(0..40, round);
    }
    local.check(last - 8..last, 1);
    assert_eq!([0, 1].map(|node| used_bytes(&cluster, node)), [offset_of(8), offset_of(40)]);
    assert_eq!(cluster.counter(1, "scifs_gateway_bytes_total"), 6 * offset_of(40));

    // Even a sequential reader gets only the pages that it asks for.
    local.check(0..16, 2);
    assert_eq!(used_bytes(&cluster, 0), offset_of(8 + 16));
    let mut data = vec![0; SLOT];
    file.read_exact_at(&mut data, offset_of(39)).unwrap();
    assert!(data == contents(39, 2));

    drop(file);
    wait_for("the memory to be freed", || (used_bytes(&cluster, 1) == 0).then_some(()));
    remote.send(Request::READ, 0, SLOT).unwrap();
    remote.assert_closed();
}

#[test]
fn pipelined_requests_for_the_same_pages_take_effect_in_order() {
    let cluster = Cluster::new(2);
    let file = unlinked_file(&cluster, 0);
    let mut client = Client::new(&file, 1);
    for slot in (0..10 * EXTENT_SLOTS).step_by(EXTENT_SLOTS as usize) {
        let mut expected = contents(slot, 1);
        client.send_write(slot, &expected).unwrap();
        expected[..SLOT / 4].fill(7);
        client.send_write(slot, &expected[..SLOT / 4]).unwrap();
        client.send(Request::READ, offset_of(slot), SLOT).unwrap();
        assert_eq!([client.status().unwrap(), client.status().unwrap()], [Reply::DONE; 2]);
        assert!(client.receive_slot() == Ok(expected));
    }
}

#[test]
fn process_on_a_client_stores_pages_on_a_node_without_a_mount() {
    let sandbox = Sandbox::new("gateway-donor");
    let donor = sandbox.node("donor", "listen=localhost:0");
    let mountpoint = sandbox.mount("client", &format!("role=client,join={}", donor.address));
    let file = tempfile::tempfile_in(mountpoint).unwrap();
    file.set_len(FILE_BYTES).unwrap();
    let stores = gateway::stores(file.as_fd()).unwrap();
    assert!(matches!(stores[..], [store] if store.member == 1 && !store.is_local), "{stores:?}");
    assert_eq!(ticket(&file, 1).err(), Some(Errno::HOSTUNREACH));
    let mut client = Client::new(&file, 0);
    client.write_all(0..16, 1);
    client.check(0..16, 1);
}

#[test]
fn ticket_needs_a_writable_unlinked_strict_file_with_one_replica() {
    let cluster = Cluster::new(2);
    let file = cluster.open(0, "file");
    let read_only = File::open(cluster.path(0, "file")).unwrap();
    let write_only = File::options().write(true).open(cluster.path(0, "file")).unwrap();
    assert_eq!(ticket(&file, 1).err(), Some(Errno::INVAL));
    fs::remove_file(cluster.path(0, "file")).unwrap();
    assert_eq!(ticket(&read_only, 1).err(), Some(Errno::BADF));
    assert_eq!(ticket(&write_only, 1).err(), Some(Errno::BADF));
    assert_eq!(ticket(&file, 9).err(), Some(Errno::HOSTUNREACH));
    assert!(ticket(&file, 1).is_ok());

    for (name, value) in [("user.scifs.replicas", "2"), ("user.scifs.consistency", "lazy")] {
        let file = cluster.open(0, "other");
        fsetxattr(&file, name, value.as_bytes(), XattrFlags::empty()).unwrap();
        fs::remove_file(cluster.path(0, "other")).unwrap();
        assert_eq!(ticket(&file, 1).err(), Some(Errno::INVAL), "{name}");
    }
}

#[test]
fn invalid_tickets_and_requests_only_close_their_connection() {
    let cluster = Cluster::new(1);
    let file = unlinked_file(&cluster, 0);
    let first = ticket(&file, 0).unwrap();
    let mut honest = Client::with_ticket(&first);
    honest.write_all(0..1, 1);

    Client::with_ticket(&first).assert_closed();
    Client::with_ticket(&Ticket { id: !first.id, ..first }).assert_closed();

    let mut forger = Client::with_ticket(&Ticket { key: first.key, ..ticket(&file, 0).unwrap() });
    forger.send(Request::READ, 0, SLOT).unwrap();
    forger.assert_closed();

    let mut replayer = Client::new(&file, 0);
    let request = replayer.signer.request(Request::READ, 0, SLOT as u32);
    replayer.stream.write_all(&request.as_bytes().repeat(2)).unwrap();
    assert!(replayer.receive_slot().is_ok());
    replayer.assert_closed();

    let mut babbler = Client::new(&file, 0);
    babbler.stream.write_all(&[0x55; 100]).unwrap();
    babbler.assert_closed();

    let invalid = [
        (Request::READ, FILE_BYTES - 4096, 8192),
        (Request::WRITE, FILE_BYTES, 4096),
        (Request::READ, u64::MAX - 4095, 4096),
        (Request::READ, 1, 4096),
        (Request::WRITE, 0, 100),
        (Request::READ, 0, 0),
        (Request::WRITE, 0, DATA_BYTES_MAX + 4096),
        (3, 0, 4096),
    ];
    for (operation, offset, bytes) in invalid {
        let mut client = Client::new(&file, 0);
        client.send(operation, offset, bytes).unwrap();
        client.assert_closed();
    }
    assert_eq!(cluster.counter(0, "scifs_gateway_rejected_total"), 5 + invalid.len() as u64);

    let mut quitter = Client::new(&file, 0);
    quitter.send(Request::WRITE, 0, SLOT).unwrap();
    quitter.stream.write_all(&[0; SLOT / 2]).unwrap();
    drop(quitter);
    let seats = || cluster.counter(0, "scifs_gateway_connections_count");
    wait_for("the other connections to end", || (seats() == 1).then_some(()));
    honest.check(0..1, 1);
}

#[test]
fn idle_strangers_do_not_keep_out_a_process_whose_opening_arrives_in_pieces() {
    let cluster = Cluster::new(1);
    let file = unlinked_file(&cluster, 0);
    let ticket = ticket(&file, 0).unwrap();
    let mut strangers: Vec<_> = (0..300).map(|_| Client::without_opening(&ticket)).collect();
    for stranger in &mut strangers {
        // The node may have closed the connection to make room for a newer one.
        let _ = stranger.stream.write_all(&MAGIC);
    }
    let mut client = Client::without_opening(&ticket);
    for byte in (Opening { magic: MAGIC, ticket: ticket.id.into() }).as_bytes() {
        client.stream.write_all(&[*byte]).unwrap();
    }
    client.write_all(0..1, 1);
    assert_eq!(cluster.counter(0, "scifs_gateway_connections_count"), 1);
    for stranger in strangers {
        stranger.assert_closed();
    }
}

#[test]
fn full_node_refuses_only_new_pages_and_moves_none_to_other_members() {
    let mut cluster = Cluster::new(1);
    cluster.set_options("memory=32M");
    cluster.add();
    let file = unlinked_file(&cluster, 0);
    let mut client = Client::new(&file, 1);
    let refused = client.fill(0);
    assert!((27 * MIB..30 * MIB).contains(&(refused as usize * SLOT)), "{refused}");
    client.write_all(0..refused, 1);
    assert_eq!(client.write(refused, 1), Reply::FULL);
    client.check(0..refused, 1);
    wait_for("the node to announce its free memory", || {
        let stores = gateway::stores(file.as_fd()).unwrap();
        stores.iter().find(|store| store.member == member_of(1) && store.free_bytes < 4 << 20).copied()
    });
    assert_eq!(used_bytes(&cluster, 0), 0);
    assert_eq!(Client::new(&file, 0).write(refused, 1), Reply::DONE);
}

#[test]
fn node_spills_although_another_member_has_free_memory() {
    let sandbox = Sandbox::new("gateway-own-disk");
    let mut cluster = Cluster::with_options(1, &format!("memory=16M,spill={}", sandbox.mkdir("spill")));
    cluster.set_options("memory=128M");
    cluster.add();
    let file = unlinked_file(&cluster, 1);
    let mut client = Client::new(&file, 0);
    client.write_all(0..192, 0);
    client.check(0..192, 0);
    assert_eq!(used_bytes(&cluster, 1), 0);
}

#[test]
fn node_is_full_only_when_its_spill_file_is() {
    let sandbox = Sandbox::new("gateway-spill");
    let cluster = Cluster::with_options(1, &format!("memory=16M,spill={}", sandbox.disk("size=160M")));
    let file = unlinked_file(&cluster, 0);
    let mut client = Client::new(&file, 0);
    client.write_all(0..192, 0);
    let refused = client.fill(192);
    let spill = &cluster.status(0)["spill"];
    assert!(spill["free_bytes"].as_u64().unwrap() < 2 * MIB as u64, "{spill}");
    client.check(0..refused, 0);
    client.write_all(0..refused, 1);
    client.check(0..refused, 1);
}

#[test]
fn damaged_pages_are_lost_until_they_are_overwritten() {
    let sandbox = Sandbox::new("gateway-damage");
    let dir = sandbox.mkdir("spill");
    let cluster = Cluster::with_options(1, &format!("memory=16M,spill={dir}"));
    let file = unlinked_file(&cluster, 0);
    let mut client = Client::new(&file, 0);
    client.write_all(0..128, 0);
    corrupt_spill_file(&cluster, 0, &dir);
    let mut lost = 0;
    for slot in 0..128 {
        match client.read(slot) {
            Ok(data) => assert!(data == contents(slot, 0), "slot {slot}"),
            Err(Reply::LOST) => lost += 1,
            Err(status) => panic!("slot {slot} got status {status}"),
        }
    }
    assert!(lost >= 64, "{lost}");
    client.write_all(0..128, 1);
    client.check(0..128, 1);
}

#[test]
fn pages_of_a_failed_node_are_lost() {
    let mut cluster = Cluster::new(3);
    let file = unlinked_file(&cluster, 0);
    let slots = 0..12 * EXTENT_SLOTS;
    Client::new(&file, 2).write_all(slots.clone(), 0);
    cluster.crash(2);
    let mut client = Client::new(&file, 1);
    for slot in slots.clone() {
        assert_eq!(client.read(slot).err(), Some(Reply::LOST), "slot {slot}");
    }
    client.write_all(slots.clone(), 1);
    client.check(slots, 1);
}

#[test]
fn node_leaves_although_a_process_keeps_writing_and_a_full_node_can_read_its_pages() {
    let mut cluster = Cluster::new(1);
    cluster.set_options("memory=32M");
    cluster.add();
    cluster.add();
    let file = unlinked_file(&cluster, 0);
    let mut full = Client::new(&file, 1);
    let refused = full.fill(1000);
    let mut leaving = Client::new(&file, 2);
    leaving.write_all(0..96, 1);

    thread::scope(|scope| {
        scope.spawn(|| {
            let mut statuses = (0..96).cycle().map(|slot| leaving.try_write(slot, 1).ok());
            let last = statuses.find(|status| *status != Some(Reply::DONE)).unwrap();
            assert!(matches!(last, None | Some(Reply::UNAVAILABLE)), "{last:?}");
            // The process goes on until the node has exited.
            assert!(statuses.map_while(|status| status).all(|status| status == Reply::UNAVAILABLE));
        });
        assert_success(&cluster.command("leave", 2, &[]), "leave");
    });
    wait_for("the node to be gone", || (members(&file) == [1, 2]).then_some(()));
    assert_eq!(ticket(&file, 2).err(), Some(Errno::HOSTUNREACH));
    full.check(0..96, 1);
    full.check(1000..refused, 0);
    Client::new(&file, 0).check(0..96, 1);
}

#[test]
fn write_after_a_hole_punch_is_never_lost_to_the_old_layout() {
    let cluster = Cluster::new(3);
    let file = unlinked_file(&cluster, 0);
    let mut clients = [0, 1, 2].map(|node| Client::new(&file, node));
    let extent = EXTENT_SLOTS..2 * EXTENT_SLOTS;
    let punch = || {
        let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        fallocate(&file, mode, offset_of(extent.start), offset_of(EXTENT_SLOTS)).unwrap();
    };
    for round in 0..scios::sample_size(30, 250) as u32 {
        let node = round as usize % 3;
        clients[node].write_all(extent.clone(), round);
        // A ticket makes the node catch up with the layout, which would discard a write to the old one.
        Client::new(&file, node).check(extent.clone(), round);
        clients[(node + 2) % 3].check(extent.clone(), round);
        punch();
    }
    assert_eq!([0, 1, 2].map(|node| used_bytes(&cluster, node)), [0; 3]);
}

#[test]
fn configured_memory_is_absent_until_it_is_chosen() {
    let mut cluster = Cluster::with_options(1, "lanes=1");
    cluster.set_options("memory=32M");
    cluster.add();
    let memory =
        |node| gateway::configured_memory(File::open(cluster.mountpoint(node)).unwrap().as_fd()).unwrap();
    assert_eq!([memory(0), memory(1)], [None, Some(32 << 20)]);
    assert_success(&cluster.command("resize", 0, &["64M"]), "resize");
    assert_eq!(memory(0), Some(64 << 20));
}
