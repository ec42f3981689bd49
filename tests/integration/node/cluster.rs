//! Membership tests with `scifs node` processes that join, leave, die and rejoin.

use rustix::process::Signal;
use scifs_harness::{Sandbox, wait_for};

/// A failure timeout long enough to avoid false positives on a loaded host.
const LONG_TIMEOUT: &str = "listen=127.0.0.1:0,failure_timeout_ms=10000";
/// A shorter failure timeout, for the tests of failure detection itself. All others use the failpoint.
const SHORT_TIMEOUT: &str = "listen=127.0.0.1:0,failure_timeout_ms=4000";

#[test]
fn three_nodes_agree_on_membership_and_ping_each_other() {
    let sandbox = Sandbox::new("three");
    let ant = sandbox.node("ant", LONG_TIMEOUT);
    let join = format!("{LONG_TIMEOUT},join={}", ant.address);
    let bee = sandbox.node("bee", &join);
    let cat = sandbox.node("cat", &join);
    for node in [&ant, &bee, &cat] {
        wait_for("three members", || (node.members() == ["ant", "bee", "cat"]).then_some(()));
        let status = node.status();
        let memory = &status["memory"];
        let used = status["used_bytes"].as_u64().unwrap();
        assert_eq!(used + memory["free_bytes"].as_u64().unwrap(), memory["budget_bytes"].as_u64().unwrap());
    }
    wait_for("three voters", || {
        let status = cat.status();
        let votes = status["members"].as_array().unwrap().iter().filter(|m| m["votes"] == true).count();
        (votes == 3).then_some(())
    });
    let output = sandbox.scifs(&["ping", "cat", "--json"]);
    let response: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let trips = response["round_trips"].as_array().unwrap();
    assert_eq!(trips.len(), 2);
    for trip in trips {
        assert!(trip["error"].is_null(), "{trip}");
        assert!(trip["page_us"].as_f64().unwrap() > 0.0);
    }
}

#[test]
fn bandwidth_is_measured_on_the_common_lanes_and_a_dead_member_gets_an_error() {
    let sandbox = Sandbox::new("bandwidth");
    // The dead member must stay in the view until it has been measured.
    let options = "listen=127.0.0.1:0,failure_timeout_ms=60000";
    let ant = sandbox.node("ant", &format!("{options},lanes=3"));
    let _bee = sandbox.node("bee", &format!("{options},lanes=2,join={}", ant.address));
    wait_for("two members", || (ant.members().len() == 2).then_some(()));
    let table = String::from_utf8(sandbox.scifs(&["ping", "bee", "--bandwidth"]).stdout).unwrap();
    let row: Vec<_> = table.lines().skip(1).flat_map(str::split_whitespace).collect();
    assert!(matches!(row[..], ["ant", "2", _, _, _, "Gb/s)"]), "{table}");

    let mut cat = sandbox.node("cat", &format!("{options},join={}", ant.address));
    wait_for("three members", || (ant.members().len() == 3).then_some(()));
    cat.kill();
    let output = sandbox.scifs(&["ping", "ant", "--bandwidth", "--json"]);
    let response: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let results = response["bandwidth"].as_array().unwrap();
    let [alive, dead] = ["bee", "cat"].map(|name| results.iter().find(|it| it["member"] == name).unwrap());
    assert!(alive["error"].is_null() && alive["lanes"] == 2, "{response}");
    // Each lane starts with requests for 1 MiB.
    assert!(alive["bytes"].as_u64() >= Some(2 << 20), "{response}");
    assert!(alive["bytes_per_second"].as_u64() > Some(0), "{response}");
    assert!(dead["error"].is_string() && dead["bytes"] == 0, "{response}");
}

#[test]
fn a_killed_node_is_declared_dead_and_its_name_can_be_used_again() {
    let sandbox = Sandbox::new("killed");
    let ant = sandbox.node("ant", SHORT_TIMEOUT);
    let join = format!("{SHORT_TIMEOUT},join={}", ant.address);
    let bee = sandbox.node("bee", &join);
    let mut cat = sandbox.node("cat", &join);
    wait_for("three members", || (bee.members().len() == 3).then_some(()));
    let before = bee.status()["epoch"].as_u64().unwrap();
    cat.kill();
    for node in [&ant, &bee] {
        wait_for("the dead node's removal", || (node.members() == ["ant", "bee"]).then_some(()));
    }
    assert!(bee.status()["epoch"].as_u64().unwrap() > before);
    let again = sandbox.node("cat", &join);
    wait_for("cat to rejoin", || (bee.members() == ["ant", "bee", "cat"]).then_some(()));
    assert!(again.status()["number"].as_u64() > Some(3), "member numbers must not be reused");
}

/// A node stopped for longer than the failure timeout is expelled. Once resumed, it rejoins as a new member.
#[test]
fn expelled_node_rejoins_automatically() {
    let sandbox = Sandbox::new("stopped");
    let ant = sandbox.node("ant", SHORT_TIMEOUT);
    let join = format!("{SHORT_TIMEOUT},join={}", ant.address);
    let bee = sandbox.node("bee", &join);
    let cat = sandbox.node("cat", &join);
    wait_for("three members", || (bee.members().len() == 3).then_some(()));
    cat.signal(Signal::STOP);
    wait_for("the stopped node's removal", || (bee.members() == ["ant", "bee"]).then_some(()));
    cat.signal(Signal::CONT);
    wait_for("cat to rejoin", || (bee.members() == ["ant", "bee", "cat"]).then_some(()));
    // A loaded host may expel it again, so accept any new member number.
    wait_for("cat to serve as a new member", || {
        let status = cat.status();
        (status["standing"] == "serving" && status["number"].as_u64() > Some(3)).then_some(())
    });
}

#[test]
fn node_leaves_gracefully_on_request_or_signal() {
    let sandbox = Sandbox::new("leaves");
    let ant = sandbox.node("ant", LONG_TIMEOUT);
    let join = format!("{LONG_TIMEOUT},join={}", ant.address);
    let mut bee = sandbox.node("bee", &join);
    let mut cat = sandbox.node("cat", &join);
    wait_for("three members", || (ant.members().len() == 3).then_some(()));
    bee.signal(Signal::TERM);
    assert_eq!(bee.wait_for_exit(), Some(0));
    wait_for("bee to be gone", || (ant.members() == ["ant", "cat"]).then_some(()));
    assert!(sandbox.scifs(&["leave", "cat"]).status.success());
    assert_eq!(cat.wait_for_exit(), Some(0));
    wait_for("cat to be gone", || (ant.members() == ["ant"]).then_some(()));
    assert_eq!(sandbox.scifs(&["status", "cat"]).status.code(), Some(32), "its socket is gone");
}

#[test]
fn joining_requires_the_same_secret() {
    let sandbox = Sandbox::new("secret");
    let secret = sandbox.file("secret", &[7; 32], 0o600);
    let other = sandbox.file("other", &[8; 32], 0o600);
    let ant = sandbox.node("ant", &format!("{LONG_TIMEOUT},secret={secret}"));
    let bee = sandbox.node("bee", &format!("{LONG_TIMEOUT},secret={secret},join={}", ant.address));
    wait_for("two members", || (bee.members() == ["ant", "bee"]).then_some(()));
    for (options, expected) in [
        (format!("{LONG_TIMEOUT},name=cat,memory=64M,secret={other},join={}", ant.address), "another secret"),
        (format!("{LONG_TIMEOUT},name=cat,memory=64M,join={}", ant.address), "pass secret=FILE"),
    ] {
        let output = sandbox.scifs(&["node", "-o", &options]);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(32), "{stderr}");
        assert!(stderr.contains(expected), "{stderr}");
    }
    assert_eq!(ant.members(), ["ant", "bee"]);
}
