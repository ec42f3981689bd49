//! Tests of running as a service: systemd notification, shared join lists and Prometheus metrics.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use std::process::Stdio;

use rustix::process::Signal;
use scifs_harness::{ChildGuard, NODE_OPTIONS, Sandbox, TIMEOUT, free_port, is_mounted, signal};

fn message(socket: &UnixDatagram) -> String {
    let mut bytes = [0; 1024];
    let length = socket.recv(&mut bytes).unwrap();
    String::from_utf8_lossy(&bytes[..length]).into_owned()
}

#[test]
fn notifies_systemd_of_readiness_and_shutdown() {
    let sandbox = Sandbox::new("notify");
    let socket = UnixDatagram::bind(sandbox.dir.join("notify")).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mountpoint = sandbox.mkdir("dsm");
    let options = format!("name=ant,{NODE_OPTIONS}");
    for arguments in [&[mountpoint.as_str(), "-f", "-o", options.as_str()][..], &["node", "-o", &options]] {
        let child = sandbox
            .command(arguments)
            .env("NOTIFY_SOCKET", sandbox.path("notify"))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut node = ChildGuard(child);
        let ready = message(&socket);
        assert!(ready.starts_with("READY=1\nSTATUS=ant is member 1 of 1"), "{ready}");
        assert_eq!(is_mounted(&mountpoint), arguments.contains(&"-f"));
        signal(node.0.id(), Signal::TERM);
        assert_eq!(message(&socket), "STOPPING=1\n");
        assert_eq!(node.wait_for_exit(), Some(0));
    }
}

#[test]
fn serves_metrics_on_the_configured_address() {
    let sandbox = Sandbox::new("metrics");
    let address = free_port();
    let mountpoint = sandbox.mount("ant", &format!("metrics={address}"));
    let mut stream = TcpStream::connect(&address).unwrap();
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    assert!(text.starts_with("HTTP/1.1 200 OK\r\n"), "{text}");
    assert!(text.contains("# TYPE scifs_memory_budget_bytes gauge\n"), "{text}");
    assert!(text.contains("\nscifs_members_count 1\n"), "{text}");
    sandbox.ok(&["umount", &mountpoint]);
    assert!(TcpStream::connect(&address).is_err());
}
