//! The baseline for a page migration: a small request and a one-page reply over raw loopback TCP.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Instant;

use crate::error::{Context, Error};

const REQUEST_BYTES: usize = 64;
const PAGE_BYTES: usize = 4096;

/// Measures the median round-trip time in microseconds.
pub(super) fn page_over_tcp_us(rounds: u32) -> Result<f64, Error> {
    let context = || "measure a raw TCP connection".to_owned();
    let listener = TcpListener::bind("127.0.0.1:0").context(context)?;
    let address = listener.local_addr().context(context)?;
    let server = std::thread::spawn(move || serve(&listener));
    let mut stream = TcpStream::connect(address).context(context)?;
    stream.set_nodelay(true).context(context)?;
    let request = [0; REQUEST_BYTES];
    let mut page = [0; PAGE_BYTES];
    let mut times_us = Vec::new();
    for _ in 0..rounds {
        let start = Instant::now();
        stream.write_all(&request).and_then(|()| stream.read_exact(&mut page)).context(context)?;
        times_us.push(start.elapsed().as_secs_f64() * 1e6);
    }
    drop(stream);
    // The server exits when the connection closes.
    let _ = server.join();
    times_us.sort_by(f64::total_cmp);
    Ok(times_us.get(times_us.len() / 2).copied().unwrap_or_default())
}

fn serve(listener: &TcpListener) -> std::io::Result<()> {
    let (mut stream, _) = listener.accept()?;
    stream.set_nodelay(true)?;
    let mut request = [0; REQUEST_BYTES];
    let page = [0; PAGE_BYTES];
    loop {
        stream.read_exact(&mut request)?;
        stream.write_all(&page)?;
    }
}
