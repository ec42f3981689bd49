//! `scifs dashboard`: serves a page that shows a job or a whole cluster.
//!
//! The server renders everything, including the charts. The page's script only fetches its two parts again.
//! The token is the first component of every path. A cookie would also be sent to other ports of this host.

mod chart;
mod files;
mod page;

use std::sync::Arc;

use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::{Response, StatusCode};
use parking_lot::Mutex;
use serde_json::json;
use subtle::ConstantTimeEq;

use super::feed::Feed;
use super::{Subject, Target};
use scifs_command::nodes;
use scifs_command::{CliError, CommandError, print};
use scifs_control::exit::Exit;
use scifs_control::http::{self, HttpServer};
use scifs_control::reports::browse::Selection;

/// Serve a web page that shows your job or a cluster
///
/// Prints a URL and runs until it is interrupted. The page is read-only, is served only on 127.0.0.1, and
/// loads nothing from the network. Anyone on this machine who knows the URL sees your job, or the names of
/// the files that you can read. From another machine, forward the port: ssh -L PORT:127.0.0.1:PORT HOST
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    target: Target,
    /// The port to listen on (default: any free port)
    #[arg(long)]
    port: Option<u16>,
    /// Print the URL as JSON
    #[arg(long)]
    json: bool,
}

const HTML: &str = "text/html; charset=utf-8";

const SECURITY_HEADERS: [(header::HeaderName, &str); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    (header::CACHE_CONTROL, "no-store"),
];

#[derive(Debug, thiserror::Error)]
enum DashboardError {
    #[error("cannot listen on {address}: {source}; choose another --port")]
    Listen { address: String, source: std::io::Error },
    #[error("cannot generate a token: {0}")]
    Token(std::io::Error),
}

impl CommandError for DashboardError {
    fn exit(&self) -> Exit {
        Exit::System
    }
}

struct Dashboard {
    subject: Subject,
    token: String,
    feed: Arc<Mutex<Feed>>,
}

pub fn run(args: &Args) -> Result<(), CliError> {
    let random = scifs_command::random().map_err(DashboardError::Token)?;
    let token = format!("{:032x}", u128::from_ne_bytes(random));
    let subject = args.target.resolve("dashboard")?;
    let feed = Feed::start(subject.clone(), args.target.interval, || ())?;
    let dashboard = Dashboard { subject, token: token.clone(), feed };
    let address = format!("127.0.0.1:{}", args.port.unwrap_or(0));
    let server = HttpServer::start(&address, move |request| {
        let mut response = dashboard.respond(request);
        response
            .headers_mut()
            .extend(SECURITY_HEADERS.map(|(name, text)| (name, HeaderValue::from_static(text))));
        response
    });
    let server = server.map_err(|source| DashboardError::Listen { address, source })?;
    let url = format!("http://{}/{token}/", server.address());
    print(&if args.json { json!({ "url": url }).to_string() } else { url });
    loop {
        std::thread::park();
    }
}

impl Dashboard {
    fn respond(&self, request: &Parts) -> Response<String> {
        if !is_for_loopback(request) {
            return http::error(StatusCode::FORBIDDEN, "use 127.0.0.1 or localhost as the host name");
        }
        let path = request.uri.path().trim_start_matches('/').split_once('/');
        let Some((_, resource)) =
            path.filter(|(token, _)| token.as_bytes().ct_eq(self.token.as_bytes()).into())
        else {
            return http::error(StatusCode::FORBIDDEN, "use the complete URL that scifs dashboard printed");
        };
        let feed = self.feed.lock().clone();
        match resource {
            "" => http::ok(HTML, page::document(&feed).into_string()),
            "cluster" => http::ok(HTML, page::cluster(&feed).into_string()),
            // The files of a job's cluster are mostly those of SciFS itself.
            "files" if feed.report.job.is_some() => http::ok(HTML, String::new()),
            "files" => self.files(&feed, request.uri.query().unwrap_or_default()),
            "style.css" => http::ok("text/css; charset=utf-8", include_str!("style.css").into()),
            "script.js" => http::ok("text/javascript; charset=utf-8", include_str!("script.js").into()),
            _ => http::error(StatusCode::NOT_FOUND, "not found"),
        }
    }

    fn files(&self, feed: &Feed, query: &str) -> Response<String> {
        let Some(mut selection) = parse_selection(query) else {
            return http::error(StatusCode::BAD_REQUEST, "expected numbers for directory, after and file");
        };
        selection.file = selection.file.or(feed.report.files.hot_files.first().map(|file| file.inode));
        let browse = |mounted: nodes::MountedNode| Ok(mounted.node.browse(super::access(), selection)?);
        match self.subject.node().and_then(browse) {
            Ok(found) => http::ok(HTML, files::render(&found).into_string()),
            Err(error) => http::error(StatusCode::SERVICE_UNAVAILABLE, &error.to_string()),
        }
    }
}

/// Rejects other sites whose names resolve to this machine (DNS rebinding). A tunnel may change the port.
fn is_for_loopback(request: &Parts) -> bool {
    let host = request.headers.get(header::HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    host.is_some_and(|host| matches!(host.host(), "127.0.0.1" | "localhost" | "[::1]"))
}

fn parse_selection(query: &str) -> Option<Selection> {
    let mut selection = Selection::default();
    for pair in query.split_terminator('&') {
        let (key, value) = pair.split_once('=')?;
        let value = value.parse().ok()?;
        match key {
            "directory" => selection.directory = Some(value),
            "after" => selection.after = value,
            "file" => selection.file = Some(value),
            _ => return None,
        }
    }
    Some(selection)
}
