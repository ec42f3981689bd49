//! Tests of `scifs nbd` with third-party clients.

use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use rustix::fs::{CWD, FileType, Mode, XattrFlags, mknodat, setxattr};
use scifs_harness::{ChildGuard, Cluster, Sandbox, assert_success, libraries, wait_for};
use serde_json::Value;

const MIB: u64 = 1 << 20;

/// A running `scifs nbd`.
struct Server {
    process: ChildGuard,
    /// The socket's path, or HOST:PORT.
    endpoint: String,
}

impl Server {
    fn start(sandbox: &Sandbox, dir: &Path, options: &[&str]) -> Self {
        libraries();
        let mut command = sandbox.command(&["nbd"]);
        let mut process = ChildGuard(command.arg(dir).args(options).stdout(Stdio::piped()).spawn().unwrap());
        let line = read_line(&mut process);
        let (_, endpoint) = line.trim_end().split_once(" on ").expect("scifs nbd failed");
        Self { process, endpoint: endpoint.into() }
    }

    /// Exports the root directory of a node on a Unix socket.
    fn of(sandbox: &Sandbox, cluster: &Cluster, node: usize) -> Self {
        Self::start(sandbox, cluster.mountpoint(node), &["--socket", &sandbox.path(&format!("{node}.nbd"))])
    }

    fn uri(&self, export: &str) -> String {
        format!("nbd+unix:///{export}?socket={}", self.endpoint)
    }
}

fn read_line(process: &mut ChildGuard) -> String {
    let mut line = String::new();
    BufReader::new(process.0.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    line
}

/// A scenario of `nbd_clients.py`.
struct Scenario(ChildGuard);

impl Scenario {
    fn start(arguments: &[&str]) -> Self {
        // python3-libnbd is installed for the system's interpreter, which may not be the first in PATH.
        let mut python = Command::new("/usr/bin/python3");
        python.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/cli/nbd_clients.py")).args(arguments);
        Self(ChildGuard(python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()))
    }

    fn wait_for_pause(&mut self) {
        assert_eq!(read_line(&mut self.0), "paused\n");
    }

    fn resume(&mut self) {
        self.0.0.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
    }

    fn finish(mut self) {
        assert!(self.0.0.wait().unwrap().success());
    }
}

fn run(command: &[&str]) -> Output {
    let output = Command::new(command[0]).args(&command[1..]).stdin(Stdio::null()).output();
    output.unwrap_or_else(|error| panic!("{}: {error}; run `cargo xtask setup nbd`", command[0]))
}

fn ok(command: &[&str]) -> String {
    assert_success(&run(command), &command.join(" "))
}

fn json(command: &[&str]) -> Value {
    serde_json::from_str(&ok(command)).unwrap()
}

fn create(cluster: &Cluster, name: &str, bytes: u64) {
    cluster.open(0, name).set_len(bytes).unwrap();
}

#[test]
fn lists_and_serves_only_the_regular_files_of_the_directory() {
    let sandbox = Sandbox::new("nbd-names");
    let cluster = Cluster::new(1);
    fs::create_dir_all(cluster.path(0, "disks/sub")).unwrap();
    let server = Server::start(&sandbox, &cluster.path(0, "disks"), &["--socket", &sandbox.path("nbd")]);
    assert_eq!(fs::metadata(&server.endpoint).unwrap().mode() & 0o777, 0o600);
    for name in ["secret", "disks/disk", "disks/frozen", "disks/.hidden", "disks/sub/disk"] {
        create(&cluster, name, MIB);
    }
    create(&cluster, "disks/empty", 0);
    fs::set_permissions(cluster.path(0, "disks/frozen"), Permissions::from_mode(0o444)).unwrap();
    symlink("../secret", cluster.path(0, "disks/link")).unwrap();
    mknodat(CWD, cluster.path(0, "disks/fifo"), FileType::Fifo, Mode::RWXU, 0).unwrap();

    let list = json(&["nbdinfo", "--list", "--json", &server.uri("")]);
    let exports = list["exports"].as_array().unwrap();
    let found = exports.iter().map(|export| {
        format!(
            "{} {} {}",
            export["export-name"].as_str().unwrap(),
            export["export-size"],
            export["is_read_only"]
        )
    });
    assert_eq!(found.collect::<Vec<_>>(), ["disk 1048576 false", "empty 0 false", "frozen 1048576 true"]);
    for feature in ["can_flush", "can_fua", "can_multi_conn", "can_trim", "can_zero"] {
        assert_eq!(exports[0][feature], true, "{feature}");
    }
    let absolute = cluster.path(0, "secret").display().to_string();
    for name in ["", "absent", "link", "fifo", "sub", "sub/disk", "sub/../../secret", ".hidden", &absolute] {
        assert!(!run(&["nbdinfo", "--size", &server.uri(name)]).status.success(), "{name}");
    }

    // The next server replaces the socket that this one leaves behind.
    drop(server);
    let options = ["--read-only", "--socket", &sandbox.path("nbd")];
    let server = Server::start(&sandbox, &cluster.path(0, "disks"), &options);
    ok(&["nbdinfo", "--is", "read-only", &server.uri("disk")]);
}

#[test]
fn bad_arguments_are_explained_and_destroy_nothing() {
    let sandbox = Sandbox::new("nbd-arguments");
    let cluster = Cluster::new(1);
    let server = Server::of(&sandbox, &cluster, 0);
    let dir = cluster.mountpoint(0).to_str().unwrap();
    let file = sandbox.path("file");
    fs::write(&file, "precious").unwrap();
    create(&cluster, "disk", MIB);
    for (arguments, code, message) in [
        (&[dir][..], 1, "--socket"),
        (&[&sandbox.path(""), "--listen", "127.0.0.1:0"], 1, "directory on a SciFS mount"),
        (&[&format!("{dir}/disk"), "--listen", "127.0.0.1:0"], 1, "Not a directory"),
        (&[dir, "--listen", "10809"], 1, "use HOST:PORT"),
        (&[dir, "--listen", "192.0.2.1:10809"], 1, "--insecure"),
        (&[dir, "--listen", "192.0.2.1:10809", "--insecure"], 32, "cannot listen"),
        (&[dir, "--listen", "127.0.0.1:0", "--tls-psk", "/absent"], 1, "cannot read /absent"),
        (&[dir, "--listen", "127.0.0.1:0", "--tls-certificates", dir], 1, "ca-cert.pem"),
        (&[dir, "--socket", &file], 32, "in use"),
        (&[dir, "--socket", &server.endpoint], 32, "in use"),
    ] {
        let output = sandbox.scifs(&[&["nbd"], arguments].concat());
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && stderr.contains(message), "{arguments:?}: {stderr}");
    }
    assert_eq!(fs::read(file).unwrap(), b"precious");
    ok(&["nbdinfo", "--size", &server.uri("disk")]);
}

#[test]
fn nbdcopy_and_qemu_img_copy_a_sparse_image_that_exceeds_the_memory() {
    let sandbox = Sandbox::new("nbd-copy");
    let cluster = Cluster::with_options(2, "memory=64M");
    let servers = [0, 1].map(|node| Server::of(&sandbox, &cluster, node));
    let image = sandbox.path("image");
    let copy = sandbox.path("copy");
    let file = fs::File::create(&image).unwrap();
    file.set_len(512 * MIB).unwrap();
    for offset in [0, 100 * MIB + 513, 509 * MIB] {
        let data: Vec<_> = (offset..offset + 3 * MIB).map(|at| (at % 251) as u8).collect();
        file.write_all_at(&data, offset).unwrap();
    }
    for name in ["first", "second"] {
        create(&cluster, name, 512 * MIB);
        cluster.open(1, name).write_all_at(b"stale", 300 * MIB).unwrap();
    }
    ok(&["nbdcopy", "--flush", &image, &servers[0].uri("first")]);
    ok(&["qemu-img", "convert", "-n", "-fraw", "-Oraw", &servers[1].uri("first"), &servers[0].uri("second")]);
    ok(&["nbdcopy", &servers[1].uri("second"), &copy]);
    ok(&["qemu-img", "compare", "-fraw", "-Fraw", &image, &copy]);
}

#[test]
fn fio_verifies_concurrent_clients_of_two_nodes() {
    let sandbox = Sandbox::new("nbd-fio");
    let cluster = Cluster::new(2);
    let servers = [0, 1].map(|node| Server::of(&sandbox, &cluster, node));
    let size = scios::sample_size(4, 24) * MIB;
    create(&cluster, "disk", 4 * size);
    // The second pass verifies each job's data through the other node.
    for (pass, mode) in ["--do_verify=1", "--verify_only"].into_iter().enumerate() {
        let mut fio = format!(
            "fio --ioengine=nbd --rw=randwrite --bsrange=512-32k --iodepth=8 --size={size} --verify=crc32c \
             --verify_state_save=0 {mode}"
        );
        for job in 0..4 {
            let uri = servers[(job + pass) % 2].uri("disk");
            fio += &format!(" --name=job{job} --uri={uri} --offset={}", job as u64 * size);
        }
        ok(&fio.split(' ').collect::<Vec<_>>());
    }
}

#[test]
fn exports_of_one_file_on_two_nodes_are_coherent() {
    let sandbox = Sandbox::new("nbd-coherent");
    let cluster = Cluster::new(2);
    let servers = [0, 1].map(|node| Server::of(&sandbox, &cluster, node));
    for model in ["strict", "lazy"] {
        fs::create_dir(cluster.path(0, "dir")).unwrap();
        setxattr(cluster.path(0, "dir"), "user.scifs.consistency", model.as_bytes(), XattrFlags::empty())
            .unwrap();
        create(&cluster, "dir/disk", 6 * MIB);
        fs::rename(cluster.path(0, "dir/disk"), cluster.path(0, model)).unwrap();
        fs::remove_dir(cluster.path(0, "dir")).unwrap();
        Scenario::start(&["coherent", &servers[0].uri(model), &servers[1].uri(model)]).finish();
    }
}

#[test]
fn flushed_and_fua_writes_survive_a_crash_of_the_exporting_node() {
    let options = "memory=64M,replicas=2,replicate_ms=600000";
    let sandbox = Sandbox::new("nbd-durable");
    let mut cluster = Cluster::with_options(3, options);
    let server = Server::of(&sandbox, &cluster, 2);
    let clients = ["flush", "fua"].map(|how| {
        create(&cluster, how, 4 * MIB);
        let mut client = Scenario::start(&["durable", &server.uri(how), how]);
        client.wait_for_pause();
        (how, client)
    });
    cluster.crash(2);
    for (how, mut client) in clients {
        assert!(fs::read(cluster.path(0, how)).unwrap() == vec![b'd'; 4 << 20], "{how}");
        client.resume();
        client.finish();
    }
}

#[test]
fn trims_free_memory_and_never_allocate_it() {
    let sandbox = Sandbox::new("nbd-trim");
    let cluster = Cluster::with_options(1, "memory=64M");
    let server = Server::of(&sandbox, &cluster, 0);
    let used = || cluster.status(0)["memory"]["segments_bytes"].as_u64().unwrap();
    create(&cluster, "disk", 1024 * MIB);
    let mut client = Scenario::start(&["trims", &server.uri("disk")]);
    client.wait_for_pause();
    let before = used();
    client.resume();
    client.wait_for_pause();
    wait_for("28 MiB to be freed", || (used() <= before - 28 * MIB).then_some(()));
    client.finish();
}

#[test]
fn trim_and_zero_succeed_when_the_namespace_has_no_room_for_more_holes() {
    let sandbox = Sandbox::new("nbd-layout");
    let cluster = Cluster::with_options(1, "memory=64M");
    let server = Server::of(&sandbox, &cluster, 0);
    create(&cluster, "disk", 64 << 30);
    Scenario::start(&["full_layout", &server.uri("disk"), cluster.path(0, "disk").to_str().unwrap()])
        .finish();
}

#[test]
fn full_memory_and_truncation_fail_only_the_affected_requests() {
    let sandbox = Sandbox::new("nbd-errors");
    let cluster = Cluster::with_options(1, "memory=64M");
    let server = Server::of(&sandbox, &cluster, 0);
    create(&cluster, "disk", 256 * MIB);
    Scenario::start(&["errors", &server.uri("disk"), cluster.path(0, "disk").to_str().unwrap()]).finish();
}

#[test]
fn malformed_requests_close_only_their_own_connection() {
    let sandbox = Sandbox::new("nbd-malformed");
    let cluster = Cluster::new(1);
    let mut server = Server::of(&sandbox, &cluster, 0);
    create(&cluster, "disk", 8 << 30);
    Scenario::start(&["malformed", &server.uri("disk")]).finish();
    assert!(server.process.0.try_wait().unwrap().is_none());
}

/// Checks that a TLS server accepts only the client with the first of two credentials.
fn assert_authenticates(server: &Server, parameter: &str, credentials: [&str; 2]) {
    let [good, bad] =
        credentials.map(|path| format!("nbds://alice@{}/disk?{parameter}={path}", server.endpoint));
    assert!(!run(&["nbdinfo", "--size", &bad]).status.success());
    assert!(!run(&["nbdinfo", "--size", &format!("nbd://{}/disk", server.endpoint)]).status.success());
    assert_eq!(ok(&["nbdcopy", &good, "-"]), "contents");
}

#[test]
fn tls_admits_only_clients_with_a_key_or_a_certificate() {
    let sandbox = Sandbox::new("nbd-tls");
    let cluster = Cluster::new(1);
    fs::write(cluster.path(0, "disk"), "contents").unwrap();
    let start = |option, path| {
        Server::start(&sandbox, cluster.mountpoint(0), &["--listen=127.0.0.1:0", option, path])
    };

    let key = sandbox.path("key.psk");
    let wrong = sandbox.path("wrong.psk");
    fs::write(&key, format!("alice:{}\n", "12".repeat(32))).unwrap();
    fs::write(&wrong, format!("alice:{}\n", "34".repeat(32))).unwrap();
    assert_authenticates(&start("--tls-psk", &key), "tls-psk-file", [&key, &wrong]);

    let pki = sandbox.mkdir("pki");
    let anonymous = sandbox.mkdir("anonymous");
    let signed = format!(
        "-CA {pki}/ca-cert.pem -CAkey {pki}/ca-key.pem -addext subjectAltName=IP:127.0.0.1 \
         -addext basicConstraints=CA:FALSE"
    );
    for (name, options) in [("ca", ""), ("server", &signed), ("client", &signed)] {
        let openssl = format!(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN={name} \
             -keyout {pki}/{name}-key.pem -out {pki}/{name}-cert.pem {options}"
        );
        ok(&openssl.split_whitespace().collect::<Vec<_>>());
    }
    fs::copy(format!("{pki}/ca-cert.pem"), format!("{anonymous}/ca-cert.pem")).unwrap();
    assert_authenticates(&start("--tls-certificates", &pki), "tls-certificates", [&pki, &anonymous]);
}
