//! Tests that a node rejoins automatically after it abandons its membership.

use std::sync::Arc;
use std::time::{Duration, Instant};

use scios::cluster::{Ended, Machine, NoMachine, Standing, View};
use scios::node::{AnyCluster, FabricKind, LifeParts, NoUpper, Node, NodeConfig, Upper};

/// Generous enough for a heavily loaded machine.
const TIMEOUT: Duration = Duration::from_secs(120);

fn start(name: &str, join: Vec<String>, hooks: Arc<dyn Upper>) -> Node {
    let config = NodeConfig {
        name: name.into(),
        listen: Some("127.0.0.1:0".into()),
        join,
        fabric: FabricKind::Tcp,
        memory_bytes: 16 << 20,
        secret: None,
        spin_us: 0,
        failure_timeout: Duration::from_secs(4),
        voters_max: 3,
    };
    Node::start(config, hooks).unwrap()
}

/// Records how each incarnation ended.
#[derive(Default)]
struct EndRecorder(std::sync::Mutex<Vec<Ended>>);

impl Upper for EndRecorder {
    fn begin(&self, _incarnation: &LifeParts<'_>) -> Box<dyn Machine> {
        Box::new(NoMachine)
    }
    fn cluster(&self, _number: u64, _cluster: &Arc<AnyCluster>) {}
    fn view(&self, _number: u64, _view: &Arc<View>) {}
    fn standing(&self, _number: u64, _standing: Standing) {}
    fn ended(&self, _number: u64, reason: &Ended) {
        self.0.lock().unwrap().push(reason.clone());
    }
}

#[test]
fn node_rejoins_as_a_new_member_after_abandoning_its_membership() {
    let founder = start("founder", Vec::new(), Arc::new(NoUpper));
    let ends = Arc::new(EndRecorder::default());
    let node = start("node", vec![founder.life().address()], Arc::clone(&ends) as Arc<dyn Upper>);
    let before = node.life();
    let cluster = before.cluster().view().cluster;
    before.cluster().give_up("test request");
    let deadline = Instant::now() + TIMEOUT;
    while node.life().id() == before.id() {
        assert!(Instant::now() < deadline, "the node did not rejoin: {:?}", ends.0.lock().unwrap());
        std::thread::yield_now();
    }
    let after = node.life();
    assert_eq!(after.cluster().view().cluster, cluster);
    assert!(after.cluster().view().members().all(|member| member.id != before.id()));
    let ends = ends.0.lock().unwrap();
    let expelled = |end: &Ended| matches!(end, Ended::Expelled { why } if why.contains("test request"));
    assert!(ends.first().is_some_and(expelled), "{ends:?}");
}
