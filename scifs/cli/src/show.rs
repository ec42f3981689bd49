//! Formats control socket responses as human-readable text.

use std::fmt::Write;

use serde_json::Value;

use super::checkpoint::{age, contents};
use scifs::daemon::{LeaveProgress, StateStatus};
use scifs::namespace::replicas::ReplicationTotals;

/// Formats a byte count with a binary unit.
pub(crate) fn bytes(count: u64) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
    let mut value = count as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < units.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{count} B") } else { format!("{value:.1} {}", units[unit]) }
}

pub(crate) fn optional_bytes(value: &Value) -> String {
    value.as_u64().map_or_else(|| "?".into(), bytes)
}

pub(crate) fn optional_str(value: &Value) -> &str {
    value.as_str().unwrap_or("?")
}

pub(crate) fn status(status: &Value) -> String {
    let mut text = String::new();
    let memory = &status["memory"];
    let secret = optional_str(&status["secret_file"]);
    // Writing to a String cannot fail.
    let _ = writeln!(
        text,
        "{} (member {}) at {} over {}, authenticated by {secret}",
        optional_str(&status["name"]),
        status["number"],
        optional_str(&status["address"]),
        optional_str(&status["fabric"]),
    );
    let _ = writeln!(
        text,
        "cluster {}, view {}, {}",
        optional_str(&status["cluster"]),
        status["epoch"],
        optional_str(&status["standing"]),
    );
    if let Some(reason) = status["expelled"].as_str() {
        let _ = writeln!(text, "EXPELLED: {reason}");
    } else if let Some(problem) = status["no_quorum"].as_str() {
        let _ = writeln!(text, "NO QUORUM: {problem}");
    } else if let Some(count) = status["failures_tolerated"].as_u64() {
        let plural = if count == 1 { "" } else { "s" };
        let _ = writeln!(text, "the quorum tolerates {count} failure{plural}");
    }
    let _ = writeln!(
        text,
        "memory {}: {} used ({} for metadata), {} free",
        optional_bytes(&memory["budget_bytes"]),
        optional_bytes(&status["used_bytes"]),
        optional_bytes(&memory["metadata_bytes"]),
        optional_bytes(&memory["free_bytes"]),
    );
    spill(status, &mut text);
    unavailable_pages(status, &mut text);
    replication(&status["replication"], &mut text);
    state(&status["state"], &mut text);
    leaving(&status["leaving"], &mut text);
    mount(&status["mount"], &mut text);
    requests(&status["metrics"], &mut text);
    let _ = writeln!(
        text,
        "\n{:>3}  {:<20} {:<24} {:>10} {:>10} {:>5}  role",
        "no", "name", "address", "memory", "free", "load"
    );
    for member in status["members"].as_array().map(Vec::as_slice).unwrap_or_default() {
        let role = match (member["leads"] == true, member["votes"] == true) {
            (true, _) => "leader",
            (false, true) => "voter",
            (false, false) => "",
        };
        let load =
            member["load_per_mille"].as_u64().map_or_else(|| "?".into(), |load| format!("{}%", load / 10));
        let _ = writeln!(
            text,
            "{:>3}  {:<20} {:<24} {:>10} {:>10} {load:>5}  {role}",
            member["number"].as_u64().unwrap_or_default(),
            optional_str(&member["name"]),
            optional_str(&member["address"]),
            optional_bytes(&member["memory_bytes"]),
            optional_bytes(&member["free_bytes"]),
        );
    }
    text
}

/// Lists the spill files of this node and of the other members.
fn spill(status: &Value, text: &mut String) {
    let others =
        status["members"].as_array().into_iter().flatten().filter(|member| member["id"] != status["id"]);
    for (node, is_local) in [(status, true)].into_iter().chain(others.map(|member| (member, false))) {
        let [used, free] =
            ["used_bytes", "free_bytes"].map(|key| node["spill"][key].as_u64().unwrap_or_default());
        if used > 0 || free > 0 || is_local && node["spill"].is_object() {
            let name = optional_str(&node["name"]);
            let _ = writeln!(text, "spill on {name}: {} used, {} free", bytes(used), bytes(free));
        }
    }
}

fn unavailable_pages(status: &Value, text: &mut String) {
    let pages = status["unavailable_pages"].as_u64();
    let _ = write!(text, "unavailable pages {}", pages.map_or_else(|| "?".into(), |pages| pages.to_string()));
    let silent: Vec<_> = status["silent"].as_array().into_iter().flatten().map(optional_str).collect();
    if !silent.is_empty() {
        let _ = write!(text, " or more (no answer from {})", silent.join(", "));
    }
    if pages.is_some_and(|pages| pages > 0) {
        let mountpoint = status["mount"]["mountpoint"].as_str().unwrap_or("MOUNTPOINT");
        let _ = write!(text, "; list the damaged files with: scifs check {mountpoint}");
        let absent: Vec<_> = status["absent"].as_array().into_iter().flatten().map(optional_str).collect();
        let _ = write!(text, "\nfailed members that have not returned their pages: {}", absent.join(", "));
    }
    text.push('\n');
}

fn replication(totals: &Value, text: &mut String) {
    let _ = match serde_json::from_value(totals.clone()) {
        Err(_) | Ok(ReplicationTotals { files: 0, .. }) => return,
        Ok(ReplicationTotals { files, under_replicated_files: 0, .. }) => {
            writeln!(text, "replicated files {files}, none under-replicated")
        }
        Ok(ReplicationTotals { files, under_replicated_files, under_replicated_bytes, .. }) => writeln!(
            text,
            "replicated files {files}, UNDER-REPLICATED {under_replicated_files} ({}); if that lasts, add a \
             node or free memory",
            bytes(under_replicated_bytes)
        ),
    };
}

fn state(state: &Value, text: &mut String) {
    let Ok(StateStatus { image, last, progress, error }) = serde_json::from_value(state.clone()) else {
        return;
    };
    let _ = match last {
        Some(last) => writeln!(
            text,
            "last checkpoint {} in {image}: {}",
            age(last.time),
            contents(last.inodes, last.data_bytes)
        ),
        None => writeln!(text, "no checkpoint yet in {image}"),
    };
    if let Some(progress) = progress {
        let _ = writeln!(text, "writing a checkpoint: {} of {}", bytes(progress.done), bytes(progress.total));
    }
    if let Some(error) = error {
        let _ = writeln!(text, "CHECKPOINT FAILED: {error}");
    }
}

fn leaving(progress: &Value, text: &mut String) {
    let Ok(progress) = serde_json::from_value::<LeaveProgress>(progress.clone()) else { return };
    let _ = match progress.blocker {
        Some(blocker) => {
            writeln!(text, "WAITING TO LEAVE: {blocker}, or discard its data with scifs leave --force")
        }
        None => writeln!(
            text,
            "leaving: {} of {} handed over",
            bytes(progress.moved_bytes),
            bytes(progress.total_bytes)
        ),
    };
}

fn mount(mount: &Value, text: &mut String) {
    let Value::Object(fields) = mount else { return };
    let _ = write!(text, "mounted on {}", optional_str(&mount["mountpoint"]));
    for (name, value) in fields.iter().filter(|(_, value)| value.is_u64()) {
        let _ = write!(text, ", {} {value}", name.replace('_', " "));
    }
    text.push('\n');
}

/// Appends the total number of FUSE requests, if the node has a mount.
fn requests(metrics: &Value, text: &mut String) {
    let families = metrics["families"].as_array().map(Vec::as_slice).unwrap_or_default();
    for family in families.iter().filter(|family| family["name"] == REQUESTS) {
        let series = family["series"].as_array().map(Vec::as_slice).unwrap_or_default();
        let sum: u64 = series.iter().filter_map(count).sum();
        let _ = writeln!(text, "requests {sum}");
    }
}

/// The name of the FUSE request latency histogram.
const REQUESTS: &str = "scifs_fuse_request_ns";

fn count(series: &Value) -> Option<u64> {
    let value = &series["value"];
    value.as_u64().or_else(|| value["count"].as_u64()).or_else(|| value["Histogram"]["count"].as_u64())
}

pub(crate) fn round_trips(response: &Value) -> String {
    let mut text = format!("{:<20} {:>12} {:>12}\n", "member", "empty", "4 KiB page");
    for trip in response["round_trips"].as_array().map(Vec::as_slice).unwrap_or_default() {
        let name = optional_str(&trip["member"]);
        let _ = match trip["error"].as_str() {
            Some(error) => writeln!(text, "{name:<20} {error}"),
            None => writeln!(
                text,
                "{name:<20} {:>9.1} µs {:>9.1} µs",
                trip["empty_us"].as_f64().unwrap_or_default(),
                trip["page_us"].as_f64().unwrap_or_default(),
            ),
        };
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn formats_sizes_with_binary_units() {
        assert_eq!(bytes(0), "0 B");
        assert_eq!(bytes(1023), "1023 B");
        assert_eq!(bytes(1536), "1.5 KiB");
        assert_eq!(bytes(8 << 30), "8.0 GiB");
        assert!(bytes(u64::MAX).ends_with("PiB"));
    }

    #[test]
    fn shows_what_is_under_replicated() {
        let show = |files, under_replicated_files, under_replicated_bytes| {
            let totals = ReplicationTotals {
                files,
                under_replicated_files,
                under_replicated_bytes,
                unflushed_files: 0,
            };
            status(&json!({ "replication": totals }))
        };
        assert!(!show(0, 0, 0).contains("replicated"));
        assert!(show(3, 0, 0).contains("replicated files 3, none under-replicated"));
        assert!(show(3, 2, 4 << 20).contains("UNDER-REPLICATED 2 (4.0 MiB)"));
    }

    #[test]
    fn tolerates_missing_fields() {
        assert!(status(&json!({})).contains('?'));
        assert!(round_trips(&json!({})).contains("member"));
    }
}
