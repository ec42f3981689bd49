//! Logging to stderr or syslog. The executable initializes it once; library code only uses `tracing`.
//!
//! `SCIFS_LOG` sets the filter, for example `info` or `warn,scios::verbs=debug`. The default is `info`, or
//! `debug` with `-d`. [`peer_span`] and [`segment_span`] tag log lines with a peer or a segment.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::os::unix::net::UnixDatagram;

use thiserror::Error;
use tracing::{Level, Metadata, Span};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

use crate::NodeId;

pub const LOG_VARIABLE: &str = "SCIFS_LOG";

#[derive(Debug, Error)]
pub enum LoggingError {
    #[error(
        "invalid {LOG_VARIABLE}={text:?}: {source}; use a level (error, warn, info, debug, trace) \
         or a filter such as warn,scios::verbs=debug"
    )]
    Filter { text: String, source: tracing_subscriber::filter::ParseError },
    #[error("logging is already initialized: {0}")]
    AlreadyInitialized(tracing_subscriber::util::TryInitError),
}

/// Starts logging to stderr, in color if it is a terminal. Write errors are ignored, because a daemon may
/// outlive the terminal or pipe it was started with.
pub fn init(debug: bool) -> Result<(), LoggingError> {
    use tracing_subscriber::util::SubscriberInitExt;
    let text = std::env::var(LOG_VARIABLE).ok();
    tracing_subscriber::fmt()
        .with_env_filter(filter(debug, text.as_deref())?)
        .with_ansi(io::stderr().is_terminal())
        .with_writer(|| Lossy(io::stderr()))
        // The subscriber reports internal errors with eprintln!, which panics if stderr is closed.
        .log_internal_errors(false)
        .finish()
        .try_init()
        .map_err(LoggingError::AlreadyInitialized)
}

/// Starts logging to a connected syslog socket. Lines are dropped while the socket buffer is full.
pub fn init_syslog(socket: UnixDatagram) -> Result<(), LoggingError> {
    use tracing_subscriber::util::SubscriberInitExt;
    // A stalled syslog daemon must not block the node.
    let _ = socket.set_nonblocking(true);
    let text = std::env::var(LOG_VARIABLE).ok();
    tracing_subscriber::fmt()
        .with_env_filter(filter(false, text.as_deref())?)
        .with_ansi(false)
        .without_time()
        .with_level(false)
        .with_writer(Syslog(socket))
        .log_internal_errors(false)
        .finish()
        .try_init()
        .map_err(LoggingError::AlreadyInitialized)
}

/// Sends each line as one datagram with an RFC 3164 priority prefix, as /dev/log expects.
struct Syslog(UnixDatagram);

impl<'a> MakeWriter<'a> for Syslog {
    type Writer = SyslogLine<'a>;

    fn make_writer(&'a self) -> SyslogLine<'a> {
        SyslogLine { socket: &self.0, level: Level::INFO }
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> SyslogLine<'a> {
        SyslogLine { socket: &self.0, level: *metadata.level() }
    }
}

struct SyslogLine<'a> {
    socket: &'a UnixDatagram,
    level: Level,
}

impl Write for SyslogLine<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        const DAEMON: u8 = 3 << 3;
        let severity = match self.level {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => 6,
            _ => 7,
        };
        let mut line = format!("<{}>scifs[{}]: ", DAEMON + severity, std::process::id()).into_bytes();
        line.extend_from_slice(bytes.trim_ascii_end());
        let _ = self.socket.send(&line);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Creates a span that tags log lines with a peer. Create it per connection, not per message.
///
/// The span has level `error`, so the tag is present at every log level.
pub fn peer_span(peer: NodeId) -> Span {
    tracing::error_span!("peer", id = %peer)
}

/// Creates a span that tags log lines with a segment.
pub fn segment_span(segment: impl Display) -> Span {
    tracing::error_span!("segment", id = %segment)
}

fn filter(debug: bool, text: Option<&str>) -> Result<EnvFilter, LoggingError> {
    // fuser warns about every optional operation that a file system does not implement.
    let default = if debug { "fuser=error,debug" } else { "fuser=error,info" };
    match text.map(str::trim) {
        None | Some("") => Ok(EnvFilter::new(default)),
        Some(text) => EnvFilter::builder()
            .parse(text)
            .map_err(|source| LoggingError::Filter { text: text.into(), source }),
    }
}

/// A writer that ignores errors.
struct Lossy<W>(W);

impl<W: Write> Write for Lossy<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let _ = self.0.write_all(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let _ = self.0.flush();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{Command, Stdio};

    use super::*;

    const CHILD: &str = "SCIFS_TEST_LOGS_TO_A_BROKEN_STDERR";

    #[test]
    fn filter_is_parsed_and_errors_explain_the_syntax() {
        assert_eq!(filter(false, None).unwrap().to_string(), "fuser=error,info");
        assert_eq!(filter(true, Some(" ")).unwrap().to_string(), "fuser=error,debug");
        assert_eq!(filter(true, Some("warn")).unwrap().to_string(), "warn");
        let text = filter(false, Some("warn,scios::verbs=debug")).unwrap().to_string();
        assert!(text.contains("scios::verbs=debug") && text.contains("warn"), "{text}");
        let message = filter(false, Some("scios=loud")).unwrap_err().to_string();
        assert!(message.contains("SCIFS_LOG=\"scios=loud\"") && message.contains("trace"), "{message}");
    }

    /// Re-executes the test binary with stderr redirected to a broken pipe and to /dev/full.
    #[test]
    fn unwritable_stderr_is_not_fatal() {
        if std::env::var_os(CHILD).is_some() {
            init(true).unwrap();
            for n in 0..100 {
                let _context = peer_span(NodeId::new(7).unwrap()).entered();
                tracing::error!(n, "discarded");
            }
            return;
        }
        let (reader, writer) = io::pipe().unwrap();
        drop(reader);
        let full = std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
        for stderr in [Stdio::from(writer), Stdio::from(full)] {
            let status = Command::new(std::env::current_exe().unwrap())
                .args(["--exact", "logging::tests::unwritable_stderr_is_not_fatal", "--nocapture"])
                .env(CHILD, "1")
                .stdout(Stdio::null())
                .stderr(stderr)
                .status()
                .unwrap();
            assert!(status.success(), "{status}");
        }
    }

    #[test]
    fn syslog_line_is_one_datagram_with_priority() {
        let (sender, receiver) = UnixDatagram::pair().unwrap();
        let subscriber = tracing_subscriber::fmt()
            .with_ansi(false)
            .without_time()
            .with_level(false)
            .with_writer(Syslog(sender))
            .finish();
        tracing::subscriber::with_default(subscriber, || {
            tracing::warn!(page = 5, "slow");
            tracing::error!("gone");
        });
        for (priority, suffix) in [("<28>scifs[", "slow page=5"), ("<27>scifs[", "gone")] {
            let mut bytes = [0; 256];
            let length = receiver.recv(&mut bytes).unwrap();
            let line = String::from_utf8_lossy(&bytes[..length]).into_owned();
            assert!(line.starts_with(priority) && line.ends_with(suffix), "{line}");
        }
    }

    #[test]
    fn spans_tag_lines_with_peer_and_segment() {
        let (mut reader, writer) = io::pipe().unwrap();
        let subscriber = tracing_subscriber::fmt()
            .with_env_filter(filter(false, Some("warn")).unwrap())
            .with_writer(std::sync::Arc::new(writer))
            .with_ansi(false)
            .finish();
        tracing::subscriber::with_default(subscriber, || {
            let _peer = peer_span(NodeId::new(0xab).unwrap()).entered();
            let _segment = segment_span("heap").entered();
            tracing::warn!(page = 5, "slow");
            tracing::info!("left out");
        });
        let mut text = String::new();
        reader.read_to_string(&mut text).unwrap();
        assert!(text.contains("peer{id=00000000000000ab}:segment{id=heap}"), "{text}");
        assert!(text.contains("slow page=5") && !text.contains("left out"), "{text}");
    }
}
