//! Packet loss injection with `tc netem` on the guest VM's interfaces, which `SCIFS_GUEST_WIRES` lists.

use std::process::Command;

/// Interfaces with a lossy netem qdisc, which is removed on drop.
#[derive(Debug)]
pub struct LossyLink {
    interfaces: Vec<String>,
    /// Listen addresses on those interfaces.
    pub addresses: Vec<String>,
}

impl LossyLink {
    /// Enables packet loss. Works only in the guest, so that it cannot disrupt the host's network.
    pub fn new(loss_percent: u8) -> Result<Self, String> {
        let interfaces = env_list("SCIFS_GUEST_WIRES")?;
        let addresses = env_list("SCIFS_GUEST_IPS")?.into_iter().map(|ip| format!("{ip}:0")).collect();
        let netem = Self { interfaces, addresses };
        let loss = format!("{loss_percent}%");
        for interface in &netem.interfaces {
            tc(&["qdisc", "replace", "dev", interface, "root", "netem", "loss", &loss])?;
        }
        Ok(netem)
    }

    /// Returns the number of dropped packets, to verify that loss actually occurred.
    pub fn dropped(&self) -> Result<u64, String> {
        let mut dropped = 0;
        for interface in &self.interfaces {
            let output = tc(&["-s", "qdisc", "show", "dev", interface])?;
            // "Sent 640 bytes 9 pkt (dropped 1, overlimits 0 requeues 0)"
            let count = output.split_once("(dropped ").and_then(|(_, rest)| rest.split_once(','));
            dropped += count
                .and_then(|(count, _)| count.parse::<u64>().ok())
                .ok_or_else(|| format!("no drop count for {interface} in the output of tc: {output}"))?;
        }
        Ok(dropped)
    }
}

impl Drop for LossyLink {
    fn drop(&mut self) {
        for interface in &self.interfaces {
            // Best effort: the guest is about to shut down.
            let _ = tc(&["qdisc", "del", "dev", interface, "root"]);
        }
    }
}

fn env_list(variable: &str) -> Result<Vec<String>, String> {
    let value = std::env::var(variable).map_err(|_| {
        format!("{variable} is not set; run this in the guest: cargo xtask guest --wire veth -- PROGRAM")
    })?;
    Ok(value.split_whitespace().map(str::to_string).collect())
}

fn tc(arguments: &[&str]) -> Result<String, String> {
    let output =
        Command::new("tc").args(arguments).output().map_err(|error| format!("cannot run tc: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(format!("tc {} failed: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr)))
}
