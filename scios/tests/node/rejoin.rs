//! Tests that a node rejoins automatically after it abandons its membership.

use std::sync::Arc;
use std::time::{Duration, Instant};

use scios::cluster::{NullStateMachine, Standing, StateMachine, Termination, View};
use scios::node::{AnyCluster, FabricKind, IncarnationContext, MembershipHooks, NoHooks, Node, NodeConfig};

/// Generous enough for a heavily loaded machine.
const TIMEOUT: Duration = Duration::from_secs(120);

fn start(name: &str, join: Vec<String>, hooks: Arc<dyn MembershipHooks>) -> Node {
    let config = NodeConfig {
        name: name.into(),
        listen: Some("127.0.0.1:0".into()),
        join,
        fabric: FabricKind::Tcp,
        rdma: Default::default(),
        memory_bytes: 16 << 20,
        secret: None,
        spin_us: 0,
        lanes: 0,
        encrypts_lanes: true,
        failure_timeout: Duration::from_secs(4),
        voters_max: 3,
        is_persistent: false,
        is_client: false,
        founding: Default::default(),
    };
    Node::start(config, hooks).unwrap()
}

/// Records how each incarnation ended.
#[derive(Default)]
struct EndRecorder(std::sync::Mutex<Vec<Termination>>);

impl MembershipHooks for EndRecorder {
    fn on_start(&self, _incarnation: &IncarnationContext<'_>) -> Box<dyn StateMachine> {
        Box::new(NullStateMachine)
    }
    fn on_cluster(&self, _number: u64, _cluster: &Arc<AnyCluster>) {}
    fn on_view(&self, _number: u64, _view: &Arc<View>) {}
    fn on_standing(&self, _number: u64, _standing: Standing) {}
    fn on_ended(&self, _number: u64, reason: &Termination) {
        self.0.lock().unwrap().push(reason.clone());
    }
}

#[test]
fn node_rejoins_as_a_new_member_after_abandoning_its_membership() {
    let founder = start("founder", Vec::new(), Arc::new(NoHooks));
    let ends = Arc::new(EndRecorder::default());
    let node =
        start("node", vec![founder.incarnation().address()], Arc::clone(&ends) as Arc<dyn MembershipHooks>);
    let before = node.incarnation();
    let cluster = before.cluster().view().cluster;
    before.cluster().abandon("test request");
    let deadline = Instant::now() + TIMEOUT;
    while node.incarnation().id() == before.id() {
        assert!(Instant::now() < deadline, "the node did not rejoin: {:?}", ends.0.lock().unwrap());
        std::thread::yield_now();
    }
    let after = node.incarnation();
    assert_eq!(before.id().to_string(), "node", "logs must name former members too");
    assert_eq!(after.cluster().view().cluster, cluster);
    assert!(after.cluster().view().members().all(|member| member.id != before.id()));
    let ends = ends.0.lock().unwrap();
    let expelled =
        |end: &Termination| matches!(end, Termination::Expelled { why } if why.contains("test request"));
    assert!(ends.first().is_some_and(expelled), "{ends:?}");
}

#[test]
fn status_announces_the_wait_of_a_node_that_is_expelled_repeatedly() {
    let founder = start("founder", Vec::new(), Arc::new(NoHooks));
    let node = start("node", vec![founder.incarnation().address()], Arc::new(NoHooks));
    // Each wait is twice as long as the previous one, so even a slow observer sees one.
    let is_announced = scios::timer::poll_until(Duration::from_millis(10), TIMEOUT, || {
        node.incarnation().cluster().abandon("test request");
        let text = node.status().expelled.unwrap_or_default();
        text.contains("rejoins in") && text.contains("do not restart")
    });
    assert!(is_announced, "{:?}", node.status().expelled);
}
