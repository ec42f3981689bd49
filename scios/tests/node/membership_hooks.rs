//! Tests the order in which a node calls its membership hooks.

use std::any::Any;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use scios::cluster::{NullStateMachine, Outcome, Standing, StateMachine, Termination, View};
use scios::node::{AnyCluster, FabricKind, IncarnationContext, MembershipHooks, Node, NodeConfig};

#[derive(Default)]
struct Recorder(Mutex<Vec<&'static str>>);

impl Recorder {
    fn record(&self, number: u64, what: &'static str) {
        assert_eq!(number, 0);
        self.0.lock().unwrap().push(what);
    }
}

impl MembershipHooks for Recorder {
    fn on_start(&self, incarnation: &IncarnationContext<'_>) -> Box<dyn StateMachine> {
        self.record(incarnation.number, "begin");
        Box::new(NullStateMachine)
    }
    fn on_cluster(&self, number: u64, _cluster: &Arc<AnyCluster>) {
        self.record(number, "cluster");
    }
    fn on_view(&self, number: u64, view: &Arc<View>) {
        assert_eq!((view.len(), view.departures), (1, 0));
        self.record(number, "view");
    }
    fn on_standing(&self, number: u64, standing: Standing) {
        if standing == Standing::Serving {
            self.record(number, "serves");
        }
    }
    fn on_ended(&self, number: u64, reason: &Termination) {
        assert_eq!(*reason, Termination::Left { orderly: true });
        self.record(number, "ended");
    }
}

#[test]
fn hooks_are_called_in_lifecycle_order() {
    let hooks = Arc::new(Recorder::default());
    let config = NodeConfig {
        name: "hooks".into(),
        listen: Some("127.0.0.1:0".into()),
        join: Vec::new(),
        fabric: FabricKind::Tcp,
        rdma: Default::default(),
        memory_bytes: 16 << 20,
        secret: None,
        spin_us: 0,
        lanes: 0,
        encrypts_lanes: true,
        // Long, so that a scheduling stall does not interrupt serving and add events.
        failure_timeout: Duration::from_secs(30),
        voters_max: 1,
        is_persistent: false,
        is_client: false,
        founding: Default::default(),
    };
    let node = Node::start(config, Arc::clone(&hooks) as Arc<dyn MembershipHooks>).unwrap();
    let incarnation = node.incarnation();
    let cluster = incarnation.cluster();
    assert_eq!(cluster.propose_and_wait(vec![1], Duration::from_secs(30)), Ok(Outcome::Value(Vec::new())));
    assert!(cluster.is_up_to_date() && cluster.leader() == Some(incarnation.id()) && cluster.applied() > 1);
    assert!(cluster.machine(|machine| (&**machine as &dyn Any).is::<NullStateMachine>()));
    assert!(node.leave());
    assert!(!cluster.is_up_to_date());
    let calls = hooks.0.lock().unwrap();
    assert_eq!(*calls, ["begin", "cluster", "view", "serves", "ended"]);
}
