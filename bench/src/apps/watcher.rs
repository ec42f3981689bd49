//! Watches a cluster as a user with an open dashboard does, to measure what that costs.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Stdio;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use scifs_harness::Cluster;

use crate::error::BenchError;

/// The default of `scifs dashboard` and `scifs top`.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs `work` while a dashboard samples the cluster, and its page and a page map are fetched.
pub(super) fn while_watching<T>(
    cluster: &Cluster,
    work: impl FnOnce() -> Result<T, BenchError>,
) -> Result<T, BenchError> {
    let mut command = cluster.sandbox().command(&["dashboard"]);
    command.arg(cluster.mountpoint(0)).stdout(Stdio::piped());
    let mut dashboard = command.spawn().map_err(|source| BenchError::spawn(&command, source))?;
    let url = dashboard.stdout.take().and_then(|output| BufReader::new(output).lines().next()?.ok());
    let result = std::thread::scope(|scope| {
        let (address, path) = url
            .as_deref()
            .and_then(|url| url.strip_prefix("http://")?.split_once('/'))
            .ok_or_else(|| BenchError::Failed(format!("{command:?} printed no URL")))?;
        let (stop, stopped) = mpsc::channel();
        let browser = scope.spawn(move || browse(address, path, &stopped));
        let result = work();
        drop(stop);
        browser.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        result
    });
    dashboard.kill()?;
    dashboard.wait()?;
    result
}

fn browse(address: &str, path: &str, stopped: &Receiver<()>) -> io::Result<()> {
    loop {
        for part in ["cluster", "files"] {
            let mut stream = TcpStream::connect(address)?;
            let mut response = String::new();
            stream.write_all(format!("GET /{path}{part} HTTP/1.1\r\nHost: {address}\r\n\r\n").as_bytes())?;
            stream.read_to_string(&mut response)?;
            if !response.starts_with("HTTP/1.1 200") {
                return Err(io::Error::other(format!("the dashboard answered: {response}")));
            }
        }
        if stopped.recv_timeout(INTERVAL) != Err(RecvTimeoutError::Timeout) {
            return Ok(());
        }
    }
}
