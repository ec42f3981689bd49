//! Tests of the replicated namespace on three nodes over loopback TCP.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};
use parking_lot::Mutex;
use scifs::namespace::{
    AttrChanges, Command, CommandResult, Event, EventStatus, FsError, NamespaceClient, NamespaceError,
    NewInode, Observer, Query, QueryResult, RootAttrs, Time, XATTR_ADDRESS, address_text,
};
use scifs_control::files::{Consistency, Inode, ROOT};
use scios::cluster::{Standing, StateMachine, Termination, View};
use scios::node::{AnyCluster, FabricKind, IncarnationContext, MembershipHooks, Node, NodeConfig};

const FAILURE_TIMEOUT: Duration = Duration::from_secs(4);
const TIMEOUT: Duration = Duration::from_secs(60);
const NOW: Time = Time { seconds: 1, nanos: 0 };

/// Membership hooks that run only the namespace.
struct Hooks {
    client: Mutex<Option<Arc<NamespaceClient>>>,
    observer: Arc<Recorder>,
}

/// Forwards events to the test and defers the completion of layout changes.
struct Recorder(Sender<(u64, Event)>);

impl Observer for Recorder {
    fn event(&self, index: u64, event: Event) -> EventStatus {
        let later = matches!(event, Event::LayoutChanged { .. });
        let _ = self.0.send((index, event));
        if later { EventStatus::Deferred } else { EventStatus::Done }
    }
}

impl MembershipHooks for Hooks {
    fn on_start(&self, context: &IncarnationContext<'_>) -> Box<dyn StateMachine> {
        let root_attrs = RootAttrs { uid: 0, gid: 0, mode: 0o755, now: NOW };
        let client = NamespaceClient::new(
            context.rpc,
            &root_attrs,
            TIMEOUT,
            Arc::clone(&self.observer) as Arc<dyn Observer>,
        );
        let machine = client.machine();
        *self.client.lock() = Some(client);
        machine
    }
    fn on_cluster(&self, _number: u64, cluster: &Arc<AnyCluster>) {
        self.client.lock().as_ref().expect("begin must be called first").set_cluster(cluster);
    }
    fn on_view(&self, _number: u64, _view: &Arc<View>) {}
    fn on_standing(&self, _number: u64, _standing: Standing) {}
    fn on_ended(&self, _number: u64, _how: &Termination) {
        if let Some(client) = self.client.lock().take() {
            client.end();
        }
    }
}

struct Member {
    node: Node,
    namespace: Arc<NamespaceClient>,
    events: Receiver<(u64, Event)>,
}

impl Member {
    fn start(name: &str, join: &[String]) -> Self {
        let (sender, events) = unbounded();
        let observer = Arc::new(Recorder(sender));
        let hooks = Arc::new(Hooks { client: Mutex::new(None), observer });
        let config = NodeConfig {
            name: name.into(),
            listen: Some("127.0.0.1:0".into()),
            join: join.to_vec(),
            fabric: FabricKind::Tcp,
            rdma: Default::default(),
            memory_bytes: 16 << 20,
            secret: None,
            spin_us: 0,
            lanes: 0,
            encrypts_lanes: true,
            failure_timeout: FAILURE_TIMEOUT,
            voters_max: 3,
            is_persistent: false,
            is_client: false,
            founding: Default::default(),
        };
        let node = Node::start(config, Arc::clone(&hooks) as Arc<dyn MembershipHooks>).expect("start node");
        let namespace = hooks.client.lock().clone().expect("node has joined");
        Self { node, namespace, events }
    }

    fn create(&self, name: &str) -> Inode {
        let kind = NewInode::File {
            consistency: Consistency::Strict,
            address: None,
            size: 0,
            delegate: None,
            replicas: 1,
            rollback: scifs::namespace::Rollback::Pages,
        };
        let name = name.into();
        let create = Command::Create { parent: ROOT, name, kind, mode: 0o644, uid: 0, gid: 0, now: NOW };
        match self.namespace.run(&create).expect("create file").result {
            CommandResult::Attr(attr) => attr.inode,
            other => panic!("{other:?}"),
        }
    }

    fn lookup(&self, name: &str) -> Result<QueryResult, NamespaceError> {
        self.namespace.query(&Query::Lookup { parent: ROOT, name: name.into() })
    }

    /// Resizes a file and returns the command's log index.
    fn resize(&self, inode: Inode, size: u64) -> u64 {
        let changes = AttrChanges { size: Some(size), ..AttrChanges::default() };
        self.namespace.run(&Command::SetAttr { inode, changes, now: NOW }).expect("resize file").index
    }

    /// Waits for the layout change at `index`.
    fn wait_for_layout_change(&self, index: u64) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match self.events.recv_timeout(left).expect("timed out waiting for an event") {
                (at, Event::LayoutChanged { .. }) if at == index => return,
                _ => {}
            }
        }
    }
}

fn start_cluster() -> [Member; 3] {
    let first = Member::start("ant", &[]);
    let join = [first.node.incarnation().address()];
    let others = ["bee", "cat"].map(|name| Member::start(name, &join));
    let [second, third] = others;
    let members = [first, second, third];
    // The cluster tolerates a failure only once all three nodes vote.
    let deadline = Instant::now() + TIMEOUT;
    let all_vote = |member: &Member| {
        let status = member.node.incarnation().cluster().status();
        status.voters.len() == 3 && status.voters_outgoing.is_empty() && !status.voters_changing
    };
    while !members.iter().all(all_vote) {
        assert!(Instant::now() < deadline, "timed out waiting for three voters");
        std::thread::sleep(Duration::from_millis(5));
    }
    members
}

#[test]
fn completed_commands_are_visible_on_every_node() {
    let members = start_cluster();
    for round in 0..60 {
        let name = format!("f{round}");
        members[round % 3].create(&name);
        for member in &members {
            assert!(matches!(member.lookup(&name), Ok(QueryResult::Attr(_))), "{name}");
        }
        let unlink = Command::Unlink { parent: ROOT, name: name.clone().into(), now: NOW };
        members[(round + 1) % 3].namespace.run(&unlink).expect("unlink");
        for member in &members {
            assert_eq!(member.lookup(&name), Err(NamespaceError::Fs(FsError::NotFound)));
        }
    }
}

#[test]
fn barrier_waits_for_deferred_events_on_all_other_members() {
    let members = start_cluster();
    let inode = members[0].create("f");
    members[0].resize(inode, 100_000);
    let index = members[0].resize(inode, 1);
    let namespace = Arc::clone(&members[0].namespace);
    let (sender, receiver) = unbounded();
    let barrier = std::thread::spawn(move || sender.send(namespace.barrier(index)));
    members[1].wait_for_layout_change(index);
    members[2].wait_for_layout_change(index);
    members[1].namespace.complete_event(index);
    // This round trip gives a premature reply from the third member time to arrive.
    members[2].lookup("f").expect("lookup");
    assert!(receiver.try_recv().is_err(), "barrier returned before the third member completed its event");
    members[2].namespace.complete_event(index);
    assert_eq!(receiver.recv_timeout(TIMEOUT), Ok(Ok(())));
    barrier.join().expect("join thread").expect("send result");
}

#[test]
fn barrier_completes_when_a_member_fails() {
    let [ant, bee, cat] = start_cluster();
    let inode = ant.create("f");
    ant.resize(inode, 100_000);
    let index = ant.resize(inode, 1);
    cat.wait_for_layout_change(index);
    bee.wait_for_layout_change(index);
    bee.namespace.complete_event(index);
    drop(cat);
    assert_eq!(ant.namespace.barrier(index), Ok(()));
    // A barrier must also complete for a command without deferred events.
    let grown = ant.resize(inode, 2);
    assert_eq!(ant.namespace.barrier(grown), Ok(()));
}

#[test]
fn concurrent_address_requests_get_the_same_address() {
    let members = start_cluster();
    let inode = members[0].create("f");
    let addresses: Vec<u64> = std::thread::scope(|scope| {
        let assign_address =
            |namespace: Arc<NamespaceClient>| namespace.address(inode).expect("assign address");
        let clients = members.iter().map(|member| Arc::clone(&member.namespace));
        let threads: Vec<_> =
            clients.map(|namespace| scope.spawn(move || assign_address(namespace))).collect();
        threads.into_iter().map(|thread| thread.join().expect("join thread")).collect()
    });
    assert!(addresses.iter().all(|address| *address == addresses[0]), "{addresses:x?}");
    let other = members[1].create("g");
    let query = Query::GetXattr { inode: other, name: XATTR_ADDRESS.to_vec() };
    let shown = members[2].namespace.query(&query).expect("getxattr assigns an address");
    let address = members[0].namespace.address(other).expect("get address");
    assert_eq!(shown, QueryResult::Value(address_text(address).into_bytes()));
}

#[test]
fn files_outlive_the_node_that_created_them() {
    let [ant, bee, cat] = start_cluster();
    let inode = ant.create("f");
    drop(ant);
    let found = bee.lookup("f");
    assert!(matches!(found, Ok(QueryResult::Attr(attr)) if attr.inode == inode), "{found:?}");
    cat.create("g");
    assert!(matches!(bee.lookup("g"), Ok(QueryResult::Attr(_))));
}

#[test]
fn late_joiner_receives_a_snapshot() {
    let members = start_cluster();
    for number in 0..50 {
        members[0].create(&format!("f{number}"));
    }
    let late = Member::start("dog", &[members[1].node.incarnation().address()]);
    let query = Query::ReadDir { inode: ROOT, after: 0, max: 1000 };
    assert_eq!(late.namespace.query(&query), members[0].namespace.query(&query));
    assert!(late.events.try_iter().any(|(_, event)| event == Event::Restored));
    assert_eq!(late.namespace.member(), Some(4));
}
