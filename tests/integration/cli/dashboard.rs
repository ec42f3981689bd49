//! Tests of `scifs dashboard` on real mounts, over HTTP and in headless Chromium.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process_group};
use scifs_harness::{ChildGuard, Sandbox, TIMEOUT, wait_for};
use serde_json::{Value, json};

use super::hot::alternate;
use super::programs::{Driver, Pair};
use super::top::{hold_flock, without_capabilities};

const HOSTILE_NAME: &str = "'\"><img src=x onerror=document.title='owned'><script>&amp;";

/// Sends a request, and returns the whole response.
fn fetch(address: &str, host: &str, method_and_path: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    let mut response = String::new();
    write!(stream, "{method_and_path} HTTP/1.1\r\nHost: {host}\r\n\r\n").unwrap();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// Starts a dashboard, and returns its address and its token too.
fn serve(command: Command) -> (Driver, String, String) {
    let mut server = Driver::start(command);
    let url = server.recv();
    let [_, _, address, token, ""] = url.split('/').collect::<Vec<_>>()[..] else { panic!("{url}") };
    (server, address.into(), token.into())
}

#[test]
fn only_reads_with_the_token_and_a_loopback_host_are_served() {
    let sandbox = Sandbox::new("dashboard-access");
    let ant = sandbox.mount("ant", "");
    let [(_server, address, token), (_other, _, other_token)] =
        [(); 2].map(|()| serve(sandbox.command(&["dashboard", &ant])));
    let port = address.strip_prefix("127.0.0.1:").unwrap();
    for (host, request, status) in [
        (&*address, format!("GET /{token}/"), 200),
        ("localhost:1", format!("GET /{token}/cluster"), 200),
        (&address, format!("GET /{token}/files?file=999&directory=0&after={}", u64::MAX), 200),
        (&address, "GET /".into(), 403),
        (&address, "GET /style.css".into(), 403),
        (&address, format!("GET /{other_token}/cluster"), 403),
        (&address, format!("GET /{}/cluster", &token[..31]), 403),
        ("localhost.example.com", format!("GET /{token}/"), 403),
        (&address, format!("POST /{token}/"), 405),
        (&address, format!("GET /{token}/../../etc/passwd"), 404),
        (&address, format!("GET /{token}/files?file=-1"), 400),
    ] {
        let response = fetch(&address, host, &request);
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{request}: {response}");
        assert!(status != 200 || response.contains("content-security-policy: default-src 'none';"));
        assert!(status == 200 || !response.contains(&ant), "{request}: {response}");
    }
    let taken = sandbox.scifs(&["dashboard", &ant, "--port", port]);
    assert!(String::from_utf8_lossy(&taken.stderr).contains("choose another --port"), "{taken:?}");
    assert_eq!(taken.status.code(), Some(2));
}

#[test]
fn listings_and_maps_are_bounded_and_omit_what_the_user_cannot_read() {
    assert!(rustix::process::geteuid().is_root(), "requires root");
    let Pair { sandbox, ant, bee } = &Pair::new("dashboard-files");
    let sparse = File::create(format!("{bee}/sparse")).unwrap();
    sparse.write_all_at(&[1], (1 << 40) - 1).unwrap();
    sparse.sync_all().unwrap();
    // The page moves, and leaves a spare frame behind.
    let moved = File::options().write(true).open(format!("{ant}/sparse")).unwrap();
    moved.write_all_at(&[2], (1 << 40) - 1).unwrap();
    fs::create_dir(format!("{ant}/private")).unwrap();
    fs::write(format!("{ant}/private/secret"), "x").unwrap();
    let inode = |name: &str| fs::metadata(format!("{ant}/{name}")).unwrap().ino();
    let (private, secret) = (inode("private"), inode("private/secret"));
    fs::set_permissions(format!("{ant}/private"), PermissionsExt::from_mode(0o100)).unwrap();
    for number in 0..120 {
        fs::write(format!("{ant}/filler{number}"), "").unwrap();
    }

    let (_server, address, token) = serve(without_capabilities(sandbox, &["dashboard", ant]));
    let files = |query: String| fetch(&address, &address, &format!("GET /{token}/files?{query}"));
    let page = wait_for("a map with one page", || {
        Some(files(format!("file={}", inode("sparse"))))
            .filter(|page| !page.contains("no answer") && page.matches("<rect").count() == 1)
    });
    for expected in ["sparse (1.0 TiB, strict), 8.0 GiB per cell", "<rect x=\"127\"", ">filler0<"] {
        assert!(page.contains(expected), "{expected}: {page}");
    }
    assert!(!page.contains("filler119") && !page.contains("private"));
    let after = page.split("href=\"?after=").nth(1).unwrap().split('"').next().unwrap();
    assert!(files(format!("after={after}")).contains("filler119"));
    let page = files(format!("directory={private}&file={secret}"));
    assert!(page.contains("not readable") && page.contains("select a file"), "{page}");
}

/// Headless Chromium with one page, controlled through the DevTools protocol.
struct Browser {
    process: ChildGuard,
    pipe: BufReader<UnixStream>,
    session: Value,
    /// Uncaught exceptions, and messages such as violations of the content security policy.
    complaints: Vec<Value>,
}

impl Browser {
    fn open(sandbox: &Sandbox, url: &str) -> Self {
        let (ours, theirs) = UnixStream::pair().unwrap();
        ours.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut command = Command::new("sh");
        let script = "exec chromium --headless --remote-debugging-pipe --disable-gpu --disable-quic \
                      --no-first-run --disable-background-networking --disable-component-update \
                      --disable-sync --log-level=3 \"$@\" 3<&0 4>&0 </dev/null";
        command.args(["-c", script, "sh", &format!("--user-data-dir={}", sandbox.path("profile"))]);
        command.args(rustix::process::geteuid().is_root().then_some("--no-sandbox"));
        command.env("HOME", &sandbox.dir).env("TMPDIR", &sandbox.dir);
        let process = ChildGuard(command.stdin(OwnedFd::from(theirs)).process_group(0).spawn().unwrap());
        drop(command);
        let mut browser =
            Self { process, pipe: BufReader::new(ours), session: json!(""), complaints: vec![] };
        let target = browser.call("Target.createTarget", json!({ "url": "about:blank" }))["targetId"].take();
        let attach = json!({ "targetId": target, "flatten": true });
        browser.session = browser.call("Target.attachToTarget", attach)["sessionId"].take();
        for method in ["Log.enable", "Runtime.enable"] {
            browser.call(method, json!({}));
        }
        browser.call("Page.navigate", json!({ "url": url }));
        browser
    }

    fn call(&mut self, method: &str, parameters: Value) -> Value {
        let request = json!({ "id": 1, "sessionId": self.session, "method": method, "params": parameters });
        self.pipe.get_mut().write_all(format!("{request}\0").as_bytes()).expect("requires chromium");
        loop {
            let mut bytes = Vec::new();
            self.pipe.read_until(0, &mut bytes).expect("requires chromium");
            assert_eq!(bytes.pop(), Some(0), "chromium is missing or has exited");
            let mut message: Value = serde_json::from_slice(&bytes).unwrap();
            match message["method"].as_str() {
                None => return message["result"].take(),
                Some("Log.entryAdded" | "Runtime.exceptionThrown") => self.complaints.push(message),
                Some(_) => {}
            }
        }
    }

    fn evaluate(&mut self, expression: &str) -> Value {
        let parameters = json!({ "expression": expression, "returnByValue": true });
        self.call("Runtime.evaluate", parameters)["result"]["value"].take()
    }

    /// Waits until a visible element that matches `selector` contains `text`.
    fn wait_for(&mut self, selector: &str, text: &str) {
        let selector = json!(selector);
        let text = json!(text);
        let test = format!(
            "[...document.querySelectorAll({selector})]
                .some(e => e.checkVisibility() && (e.innerText ?? '').includes({text}))"
        );
        wait_for(&format!("{text} in {selector}"), || (self.evaluate(&test) == true).then_some(()));
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.process.0), Signal::KILL);
    }
}

#[test]
fn page_follows_a_live_cluster_in_which_a_node_dies() {
    let sandbox = Sandbox::new("dashboard");
    let ant = sandbox.mount("ant", "");
    let [bee, cat] = ["bee", "cat"].map(|name| sandbox.join(name, "ant", ""));
    let (server, address, token) = serve(sandbox.command(&["dashboard", &ant, "--interval", "0.5"]));
    let mut browser = Browser::open(&sandbox, &format!("http://{address}/{token}/"));
    browser.wait_for("#health", "HEALTHY");

    // Everything from here on must arrive without a reload.
    browser.evaluate("window.isOriginal = true");
    let hostile = [&ant, &bee].map(|mountpoint| format!("{mountpoint}/{HOSTILE_NAME}"));
    let holder = hold_flock(&hostile[1]);
    alternate(&hostile, [0, 8], 8);
    browser.wait_for("#locks tr", &format!("holds\tbee\t{}\tflock write\t{HOSTILE_NAME}", holder.pid()));
    for selector in ["#hot a", "#listing a", "#map h2"] {
        browser.wait_for(selector, HOSTILE_NAME);
    }
    browser.wait_for("#map .contended rect", "");
    browser.wait_for(".chart svg polygon", "");
    browser.wait_for("#traffic td", "B/s");

    fs::create_dir(format!("{cat}/dir")).unwrap();
    fs::write(format!("{cat}/dir/data"), vec![1; 1 << 20]).unwrap();
    for name in ["dir/", "data"] {
        browser.wait_for("#listing a", name);
        browser.evaluate(&format!("[...document.links].find(link => link.text == '{name}').click()"));
    }
    browser.wait_for("#map h2", "dir/data (1.0 MiB");
    browser.wait_for("#map .resident:nth-child(3)", "1.0 MiB");

    wait_for("three voters", || (sandbox.status("ant")["failures_tolerated"] == 1).then_some(()));
    sandbox.crash("cat");
    browser.wait_for("#nodes tr", "cat\tfailed");
    browser.wait_for("#problems", "256 pages unavailable");
    browser.wait_for("#health", "CRITICAL");
    let state = browser.evaluate("[window.isOriginal, document.images.length, document.title]");
    assert_eq!(state, json!([true, 0, format!("SciFS {ant}")]));
    assert_eq!(browser.complaints, [Value::Null; 0]);

    server.kill();
    browser.wait_for("#offline", "does not answer");
}
