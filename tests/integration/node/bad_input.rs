//! Startup failures of `scifs node`. Each must print one error with a remedy and exit with the right code.

use std::io::Write;
use std::net::TcpListener;
use std::sync::Arc;

use scifs_harness::{CLOSED_PORT, Sandbox};
use scios::NodeId;
use scios::auth::Secret;
use scios::verbs::tcp::TcpFabric;
use scios::verbs::{Event, Fabric, FabricConfig, Handler, PROTOCOL_VERSION};

const USAGE: i32 = 1;
const SYSTEM: i32 = 2;
const FAILED: i32 = 32;

/// Runs `scifs node` and checks its exit code and error message.
fn assert_fails(sandbox: &Sandbox, options: &str, exit: i32, expected: &[&str]) {
    let output = sandbox.scifs(&["node", "-o", options]);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(exit), "{options}: {stderr}");
    for word in expected {
        assert!(stderr.contains(word), "{options}: {word:?} is not in: {stderr}");
    }
    assert_eq!(stderr.trim_end().lines().filter(|line| line.starts_with("scifs: ")).count(), 1, "{stderr}");
    assert!(!stderr.contains("panicked"), "{stderr}");
}

#[test]
fn rejects_invalid_options() {
    let sandbox = Sandbox::new("options");
    assert_fails(&sandbox, "fabrik=tcp", USAGE, &["fabrik", "fabric"]);
    assert_fails(&sandbox, "fabric=carrier-pigeon", USAGE, &["carrier-pigeon", "tcp", "verbs"]);
    assert_fails(&sandbox, "memory=0", USAGE, &["memory"]);
    assert_fails(&sandbox, "memory=9999T", USAGE, &["9999T", "machine"]);
    assert_fails(&sandbox, "memory=lots", USAGE, &["lots", "512M"]);
    assert_fails(&sandbox, "listen=127.0.0.1:99999", USAGE, &["99999"]);
    assert_fails(&sandbox, "memory=64M,listen=0.0.0.0:0", USAGE, &["0.0.0.0:0"]);
    assert_fails(&sandbox, &format!("memory=64M,name={}", "n".repeat(65)), USAGE, &["64"]);
}

#[test]
fn rejects_a_missing_world_readable_or_short_secret() {
    let sandbox = Sandbox::new("secrets");
    let exposed = sandbox.file("exposed", &[7; 32], 0o644);
    let short = sandbox.file("short", &[7; 8], 0o600);
    assert_fails(
        &sandbox,
        "memory=64M,secret=/nonexistent/secret",
        USAGE,
        &["/nonexistent/secret", "head -c 32"],
    );
    assert_fails(&sandbox, &format!("memory=64M,secret={exposed}"), USAGE, &["644", "chmod 600"]);
    assert_fails(&sandbox, &format!("memory=64M,secret={short}"), USAGE, &["8 bytes", "16"]);
}

#[test]
fn bind_error_names_the_address() {
    let sandbox = Sandbox::new("in-use");
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    assert_fails(&sandbox, &format!("memory=64M,listen={address}"), SYSTEM, &[&address, "listen="]);
}

#[test]
fn join_error_names_the_unreachable_member() {
    let sandbox = Sandbox::new("unreachable");
    let fast = "memory=64M,listen=127.0.0.1:0,failure_timeout_ms=500";
    assert_fails(&sandbox, &format!("{fast},join={CLOSED_PORT}"), FAILED, &[CLOSED_PORT]);
    assert_fails(
        &sandbox,
        &format!("{fast},join=no-such-host.invalid:7000"),
        FAILED,
        &["no-such-host.invalid"],
    );
}

#[test]
fn join_detects_a_non_scifs_server() {
    let sandbox = Sandbox::new("not-scifs");
    let web = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = web.local_addr().unwrap().to_string();
    let server = std::thread::spawn(move || {
        // The node gives up after one connection.
        for stream in web.incoming().take(1) {
            let _ = stream.unwrap().write_all(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n");
        }
    });
    let options = format!("memory=64M,listen=127.0.0.1:0,failure_timeout_ms=4000,join={address}");
    assert_fails(&sandbox, &options, FAILED, &[&address, "SciFS"]);
    server.join().unwrap();
}

struct NullHandler;

impl Handler for NullHandler {
    fn on_event(&self, _event: Event<'_>) {}
}

#[test]
fn version_mismatch_reports_both_versions() {
    let sandbox = Sandbox::new("version");
    // Versions are exchanged inside the authenticated handshake, so both nodes need the same secret.
    let secret = sandbox.file("shared-secret", &[7; 32], 0o600);
    let config = FabricConfig {
        version: PROTOCOL_VERSION + 1,
        secret: Some(Secret::load(secret.as_ref()).unwrap()),
        ..FabricConfig::new(NodeId::new(1).unwrap())
    };
    let newer = TcpFabric::new(config).unwrap();
    newer.start(Arc::new(NullHandler)).unwrap();
    let address = newer.address();
    let options =
        format!("memory=64M,listen=127.0.0.1:0,failure_timeout_ms=4000,secret={secret},join={address}");
    let local = PROTOCOL_VERSION.to_string();
    let remote = (PROTOCOL_VERSION + 1).to_string();
    assert_fails(&sandbox, &options, FAILED, &["version", &local, &remote]);
    newer.stop();
}

#[test]
fn a_mismatch_of_encryption_names_the_option_to_use() {
    let sandbox = Sandbox::new("encrypt");
    let ant = sandbox.node("ant", "listen=127.0.0.1:0,encrypt=off");
    let options = format!("memory=64M,listen=127.0.0.1:0,join={}", ant.address);
    assert_fails(&sandbox, &options, FAILED, &[&ant.address, "start this one with encrypt=off"]);
}

#[test]
fn rejects_a_duplicate_node_name() {
    let sandbox = Sandbox::new("names");
    let ant = sandbox.node("ant", "listen=127.0.0.1:0");
    let options = format!("name=ant,memory=64M,listen=127.0.0.1:0,join={}", ant.address);
    let output = sandbox.scifs(&["node", "-o", &options]);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(matches!(output.status.code(), Some(USAGE | FAILED)), "{stderr}");
    assert!(stderr.contains("ant") && stderr.contains("name"), "{stderr}");
    assert_eq!(ant.members(), ["ant"]);
}

/// The same binary must work on hosts with and without an RDMA device.
#[test]
fn verbs_uses_a_device_or_reports_that_none_exists() {
    let sandbox = Sandbox::new("verbs");
    let options = "fabric=verbs,listen=127.0.0.1:0";
    if std::fs::read_dir("/sys/class/infiniband").is_ok_and(|mut list| list.next().is_some()) {
        assert_eq!(sandbox.node("ant", options).members(), ["ant"]);
    } else {
        assert_fails(&sandbox, &format!("memory=64M,{options}"), SYSTEM, &["fabric=verbs", "rxe-setup"]);
    }
}

#[test]
fn commands_report_an_unknown_node() {
    let sandbox = Sandbox::new("nobody");
    for command in ["status", "ping", "leave"] {
        let output = sandbox.scifs(&[command, "nobody"]);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(FAILED), "{stderr}");
        assert!(stderr.contains("nobody"), "{stderr}");
    }
}
