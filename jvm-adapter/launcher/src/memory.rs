//! Fits the JVMs of a machine and their nodes into its memory.
//!
//! A JVM grows up to its limits whether the machine has room or not, and the kernel then kills it. A smaller heap
//! only makes it move shared data to the cluster earlier, or throw an `OutOfMemoryError`. So each JVM gets a heap
//! that leaves some memory for its node, and the node gets at most what the JVM leaves.

use std::env;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use scifs_command::text::bytes;
use scifs_jobs::Tenant;
use scios::limits::BUDGET_BYTES_MIN;
use scios::memory::MachineMemory;
use scios_machine::Reading;

use crate::argument_files::{self, count_options};

const MIB: u64 = 1 << 20;
/// What a rank takes besides its heap and its node's `memory=`: the JVM's classes, compilers and stacks, the
/// node's own memory, and the launchers.
const RANK_OVERHEAD_BYTES: u64 = 176 * MIB;
/// The collector's tables take up the heap's size divided by this.
const COLLECTOR_DIVISOR: u64 = 16;
/// The twins of shared objects are outside the heap. The adapter's class `Pressure` frees the unused ones when
/// they exceed the heap's size divided by this.
const TWIN_DIVISOR: u64 = 3;
const HEAP_BYTES_MIN: u64 = 24 * MIB;
/// A node keeps at least its rank's memory divided by this.
const NODE_DIVISOR: u64 = 8;
/// HotSpot's default heap is the machine's memory divided by this, as far as compressed pointers reach.
const DEFAULT_HEAP_DIVISOR: u64 = 4;
const DEFAULT_HEAP_BYTES_MAX: u64 = 30 << 30;

/// A size of the heap, as an option gives it.
#[derive(Clone, Copy, Debug, PartialEq)]
enum HeapSize {
    Bytes(u64),
    Percent(f64),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum HeapOption {
    Initial(HeapSize),
    Maximum(HeapSize),
}

/// The heap that the user's options ask for.
#[derive(Debug, Default)]
pub(crate) struct HeapRequest {
    /// The arguments of `java`, with the contents of argument files.
    expanded: Vec<OsString>,
    initial: Option<HeapSize>,
    maximum: Option<HeapSize>,
}

/// The memory of one rank.
#[derive(Debug, PartialEq, Eq)]
struct Division {
    heap_bytes: u64,
    node_bytes: u64,
}

/// The arguments of a JVM that fits its machine.
#[derive(Debug)]
pub(crate) struct Fitted {
    pub(crate) arguments: Vec<OsString>,
    /// Says that the heap is smaller than the user has asked for.
    pub(crate) notice: Option<String>,
}

impl HeapRequest {
    /// Reads the arguments of `java`, and the variables that add to them.
    pub(crate) fn read(arguments: &[OsString]) -> Self {
        let variables =
            ["JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS"].map(|name| env::var(name).unwrap_or_default());
        // Reading a pipe would leave nothing for `java`, which also reports an unreadable file better.
        let mut files = arguments.iter().filter_map(|argument| argument.as_bytes().strip_prefix(b"@"));
        let has_pipe =
            files.any(|path| Path::new(OsStr::from_bytes(path)).metadata().is_ok_and(|it| !it.is_file()));
        let expanded = if has_pipe { None } else { argument_files::expand(arguments).ok() };
        Self::parse(&variables.join(" "), expanded.unwrap_or_else(|| arguments.into()))
    }

    fn parse(variables: &str, expanded: Vec<OsString>) -> Self {
        let mut request = Self::default();
        let options = expanded[..count_options(&expanded)].iter().map(OsString::as_os_str);
        for option in variables.split_whitespace().map(OsStr::new).chain(options).filter_map(parse_option) {
            match (option, request.maximum) {
                (HeapOption::Initial(size), _) => request.initial = Some(size),
                // HotSpot prefers a size to a percentage, whatever their order.
                (HeapOption::Maximum(HeapSize::Percent(_)), Some(HeapSize::Bytes(_))) => {}
                (HeapOption::Maximum(size), _) => request.maximum = Some(size),
            }
        }
        Self { expanded, ..request }
    }

    fn initial_bytes(&self, limit_bytes: u64) -> u64 {
        self.initial.map_or(0, |size| size.bytes(limit_bytes))
    }

    fn maximum_bytes(&self, limit_bytes: u64) -> Option<u64> {
        self.maximum.map(|size| size.bytes(limit_bytes))
    }

    fn divide(&self, machine: MachineMemory, ranks: u32) -> Result<Division, String> {
        let limit_bytes = machine.limit_bytes();
        let ranks = u64::from(ranks);
        let empty =
            Reading { limit_bytes, free_bytes: limit_bytes, is_cgroup: machine.cgroup_bytes.is_some() };
        let share =
            (limit_bytes.saturating_sub(empty.reserve_bytes()) / ranks).saturating_sub(RANK_OVERHEAD_BYTES);
        let heap_beside = |node_bytes| share.saturating_sub(node_bytes) / footprint_bytes(MIB) * MIB;
        let heap_bytes_max = heap_beside((share / NODE_DIVISOR).max(BUDGET_BYTES_MIN));
        if heap_bytes_max < HEAP_BYTES_MIN {
            return Err(describe_shortage(machine, ranks));
        }
        // Several JVMs cannot each have the default heap, beside nodes of the default size.
        let default = (limit_bytes / DEFAULT_HEAP_DIVISOR).min(DEFAULT_HEAP_BYTES_MAX);
        let default = heap_beside(limit_bytes / 2 / ranks).clamp(default / ranks, default) / MIB * MIB;
        // HotSpot raises its default to the initial size.
        let default = default.max(self.initial_bytes(limit_bytes).min(limit_bytes).next_multiple_of(MIB));
        let heap_bytes = self.maximum_bytes(limit_bytes).unwrap_or(default).min(heap_bytes_max);
        Ok(Division { heap_bytes, node_bytes: share - footprint_bytes(heap_bytes) })
    }

    /// Adapts the `arguments` that this request was read from to a machine with so many ranks.
    pub(crate) fn fit(
        &self,
        arguments: &[OsString],
        machine: MachineMemory,
        ranks: u32,
    ) -> Result<Fitted, String> {
        let limit_bytes = machine.limit_bytes();
        let heap_bytes = self.divide(machine, ranks)?.heap_bytes;
        let maximum = OsString::from(format!("-Xmx{}m", heap_bytes / MIB));
        let requested = self.maximum_bytes(limit_bytes);
        let initial_bytes = self.initial_bytes(limit_bytes);
        let is_too_large = requested.unwrap_or(initial_bytes) > heap_bytes;
        if !is_too_large {
            // Some releases of the JDK overlook the limit of a control group.
            let needs_maximum = requested.is_none() && (ranks > 1 || machine.cgroup_bytes.is_some());
            let arguments = needs_maximum.then_some(maximum).into_iter().chain(arguments.iter().cloned());
            return Ok(Fitted { arguments: arguments.collect(), notice: None });
        }
        let mut fitted = vec![maximum];
        if initial_bytes > 0 {
            fitted.push(format!("-Xms{}k", initial_bytes.min(heap_bytes) >> 10).into());
        }
        let (options, rest) = self.expanded.split_at(count_options(&self.expanded));
        fitted.extend(options.iter().filter(|option| parse_option(option).is_none()).chain(rest).cloned());
        let notice = format!(
            "the JVM's heap is limited to {} instead of {}, because {}; shared data may still be larger",
            bytes(heap_bytes),
            bytes(requested.unwrap_or(initial_bytes)),
            describe_limit(machine, ranks.into()),
        );
        Ok(Fitted { arguments: fitted, notice: Some(notice) })
    }
}

impl Tenant for HeapRequest {
    fn node_bytes_max(&self, machine: MachineMemory, ranks: u32) -> Result<u64, String> {
        Ok(self.divide(machine, ranks)?.node_bytes)
    }
}

impl HeapSize {
    fn bytes(self, limit_bytes: u64) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Percent(percent) => (limit_bytes as f64 * percent / 100.0) as u64,
        }
    }
}

/// Returns the size of a heap together with the memory that grows with it.
fn footprint_bytes(heap_bytes: u64) -> u64 {
    heap_bytes + heap_bytes.div_ceil(COLLECTOR_DIVISOR) + heap_bytes.div_ceil(TWIN_DIVISOR)
}

fn describe_limit(machine: MachineMemory, ranks: u64) -> String {
    let owner = if machine.cgroup_bytes.is_some() { "the control group allows" } else { "the machine has" };
    let users =
        if ranks == 1 { "a JVM and its node".into() } else { format!("{ranks} JVMs and their nodes") };
    format!("{owner} only {} for {users}", bytes(machine.limit_bytes()))
}

fn describe_shortage(machine: MachineMemory, ranks: u64) -> String {
    // The last term covers the reserve and the rounding.
    let needed = ranks
        * (RANK_OVERHEAD_BYTES + footprint_bytes(HEAP_BYTES_MIN) + BUDGET_BYTES_MIN + 32 * MIB)
            .next_multiple_of(MIB);
    let remedy = if ranks == 1 { "use another machine" } else { "lower --nodes" };
    format!("{}; provide {}, or {remedy}", describe_limit(machine, ranks), bytes(needed))
}

/// Returns `None` for any other option, and for a malformed one, which `java` reports.
fn parse_option(option: &OsStr) -> Option<HeapOption> {
    let option = option.to_str()?;
    let (name, value) = option.split_once('=').or_else(|| option.split_at_checked("-Xmx".len()))?;
    let percent =
        || value.parse().ok().filter(|percent| (0.0..=100.0).contains(percent)).map(HeapSize::Percent);
    match name {
        "-Xmx" | "-XX:MaxHeapSize" => parse_size(value).map(HeapOption::Maximum),
        "-Xms" | "-XX:InitialHeapSize" => parse_size(value).map(HeapOption::Initial),
        "-XX:MaxRAMPercentage" => percent().map(HeapOption::Maximum),
        "-XX:InitialRAMPercentage" => percent().map(HeapOption::Initial),
        _ => None,
    }
}

fn parse_size(text: &str) -> Option<HeapSize> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let unit =
        ["", "k", "m", "g", "t"].iter().position(|unit| text[digits.len()..].eq_ignore_ascii_case(unit))?;
    digits.parse::<u64>().ok()?.checked_mul(1 << (10 * unit)).map(HeapSize::Bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOMY: MachineMemory = MachineMemory { total_bytes: 32 << 30, cgroup_bytes: None };
    const SMALL: MachineMemory = MachineMemory { cgroup_bytes: Some(512 * MIB), ..ROOMY };

    fn request(variables: &str, line: &str) -> HeapRequest {
        HeapRequest::parse(variables, line.split(' ').map(Into::into).collect())
    }

    fn fit(variables: &str, line: &str, machine: MachineMemory) -> (String, bool) {
        let request = request(variables, line);
        let fitted = request.fit(&request.expanded, machine, 1).unwrap();
        (fitted.arguments.join(OsStr::new(" ")).into_string().unwrap(), fitted.notice.is_some())
    }

    #[test]
    fn a_roomy_machine_changes_nothing() {
        for line in
            ["Main", "-Xms1g -Xmx8G -jar app.jar", "-XX:MaxRAMPercentage=30 Main -Xmx1t", "-Xmx1x Main"]
        {
            assert_eq!(fit("", line, ROOMY), (line.into(), false));
            assert!(request("", line).node_bytes_max(ROOMY, 1).unwrap() >= 16 << 30, "{line}");
        }
    }

    #[test]
    fn a_heap_that_does_not_fit_is_lowered_however_it_was_given() {
        let heap = request("", "-Xmx1t Main").divide(SMALL, 1).unwrap().heap_bytes / MIB;
        let lowered = (format!("-Xmx{heap}m -jar app.jar -Xmx3g"), true);
        for option in ["-Xmx2g", "-Xmx64m -XX:MaxHeapSize=2147483648", "-XX:MaxRAMPercentage=90.5"] {
            assert_eq!(fit("", &format!("{option} -jar app.jar -Xmx3g"), SMALL), lowered);
            assert_eq!(fit(option, "-jar app.jar -Xmx3g", SMALL), lowered);
        }
        assert_eq!(fit("", "-Xms1g Main", SMALL), (format!("-Xmx{heap}m -Xms{}k Main", heap << 10), true));
        assert_eq!(fit("-Xmx2g", "-Xmx64m Main", SMALL), ("-Xmx64m Main".into(), false));
    }

    #[test]
    fn the_ranks_of_any_machine_fit_or_are_refused_with_a_size_that_would_do() {
        for limit_bytes in (1..200).map(|step| step * step * 3 * MIB) {
            let machine = MachineMemory { total_bytes: limit_bytes, cgroup_bytes: None };
            for (line, ranks) in [("Main", 1), ("Main", 5), ("-Xmx1t Main", 1), ("-Xmx1g Main", 3)] {
                let rank_bytes = limit_bytes / u64::from(ranks);
                match request("", line).divide(machine, ranks) {
                    Ok(Division { heap_bytes, node_bytes }) => {
                        let twin_bytes = heap_bytes / TWIN_DIVISOR;
                        assert!(heap_bytes + twin_bytes + node_bytes + RANK_OVERHEAD_BYTES < rank_bytes);
                        assert!(node_bytes >= BUDGET_BYTES_MIN, "{limit_bytes} {line}");
                    }
                    Err(message) => assert!(rank_bytes < 256 * MIB, "{message}"),
                }
            }
        }
    }
}
