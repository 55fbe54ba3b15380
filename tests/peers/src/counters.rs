//! Linux's counters of what the servers, the client and the block device have done so far.

use crate::cluster::Cluster;
use crate::sample::Metrics;
use anyhow::{Context, Result};
use rustix::fs::{major, minor};
use std::fs::read_to_string;
use std::os::unix::fs::MetadataExt;

pub struct Counters(Vec<(&'static str, f64)>);

impl Counters {
    pub fn read(cluster: &Cluster) -> Result<Self> {
        let of_servers =
            |read: fn(u32) -> Result<f64>| cluster.pids().map(read).sum::<Result<f64>>();
        let mut all = vec![
            ("client_cpu_us", cpu_us(std::process::id())?),
            ("server_cpu_us", of_servers(cpu_us)?),
            ("server_wakeups", of_servers(wakeups)?),
            // The kernel counts a whole folio of the page cache, however little of it is written.
            ("dirtied_bytes", of_servers(|pid| named(&format!("/proc/{pid}/io"), "write_bytes:"))?),
        ];
        let device = cluster.directory().metadata()?.dev();
        // tmpfs, overlayfs and btrfs name no block device.
        if let Ok(stat) =
            read_to_string(format!("/sys/dev/block/{}:{}/stat", major(device), minor(device)))
        {
            all.push(("device_bytes", 512.0 * column(&stat, 6)?));
            all.push(("device_flushes", column(&stat, 15)?));
        }
        Ok(Self(all))
    }

    pub fn per_message_since(&self, earlier: &Self, messages: u64) -> Metrics {
        let pairs = self.0.iter().zip(&earlier.0);
        pairs
            .map(|((name, now), (_, then))| {
                (format!("{name}_per_message"), (now - then) / messages as f64)
            })
            .collect()
    }
}

/// The resident memory of the largest server.
pub fn resident_mib_max(cluster: &Cluster) -> Result<f64> {
    let mut each = cluster.pids().map(|pid| named(&format!("/proc/{pid}/status"), "VmRSS:"));
    each.try_fold(0.0, |most, kib| Ok(f64::max(most, kib? / 1_024.0)))
}

fn column(text: &str, index: usize) -> Result<f64> {
    Ok(text
        .split_whitespace()
        .nth(index)
        .with_context(|| format!("no column {index} in {text:?}"))?
        .parse()?)
}

fn named(path: &str, name: &str) -> Result<f64> {
    let text = read_to_string(path).with_context(|| format!("cannot read {path}"))?;
    column(
        text.lines()
            .find_map(|it| it.strip_prefix(name))
            .with_context(|| format!("no {name} in {path}"))?,
        0,
    )
}

fn cpu_us(pid: u32) -> Result<f64> {
    let stat = read_to_string(format!("/proc/{pid}/stat"))?;
    // The program's name, in parentheses, may contain spaces.
    let (_, rest) = stat.rsplit_once(')').context("no program name in /proc/PID/stat")?;
    Ok((column(rest, 11)? + column(rest, 12)?) * 1e6
        / rustix::param::clock_ticks_per_second() as f64)
}

/// How often the threads that exist now have blocked.
fn wakeups(pid: u32) -> Result<f64> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
    Ok(threads
        .flat_map(|it| {
            named(&format!("{}/status", it.path().display()), "voluntary_ctxt_switches:")
        })
        .sum())
}
