//! Measures consensus cores side by side, and prints the median rate of each as a Markdown table.
//!
//! Each core runs three replicas in one thread, with function calls for messages and logs in memory. To add one, write a
//! module with a `run` function, and list it in `ROWS`. Next: `load` for what all have in common.

mod bare;
mod load;
mod omnipaxos;
mod openraft;
mod raft_rs;
mod replica;

use anyhow::{Context, Result, bail, ensure};
use load::{Calls, Load};
use std::time::Duration;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str = "usage: cores [--quick] [--in-flight COUNT] [--compact-every COUNT] [ROW...]";

/// A name, and a function that returns commands a second.
type Row = (&'static str, fn(Load) -> Result<f64>);

const ROWS: &[Row] = &[
    ("bare", |load| bare::run(load, bare::Keeping::Share)),
    ("bare-copy", |load| bare::run(load, bare::Keeping::Copy)),
    ("replica", |load| replica::run(load, Calls::Single)),
    ("replica-batch", |load| replica::run(load, Calls::Batch)),
    ("raft-rs", |load| raft_rs::run(load, Calls::Single)),
    ("raft-rs-batch", |load| raft_rs::run(load, Calls::Batch)),
    ("raft-rs-packed", raft_rs::run_packed),
    ("openraft", |load| openraft::run(load, Calls::Single)),
    ("openraft-batch", |load| openraft::run(load, Calls::Batch)),
    ("omnipaxos", |load| omnipaxos::run(load, Calls::Single)),
    ("omnipaxos-batch", |load| omnipaxos::run(load, Calls::Batch)),
];

struct Options {
    rows: Vec<Row>,
    windows: Vec<u64>,
    pass_count: usize,
    duration: Duration,
    compact_every: u64,
}

fn main() -> Result<()> {
    let Options { rows, windows, pass_count, duration, compact_every } = Options::parse()?;
    let mut rates = vec![vec![Vec::new(); windows.len()]; rows.len()];
    // Interleaved, so that a slow spell of the host affects all rows alike.
    for _ in 0..pass_count {
        for (column, &window) in windows.iter().enumerate() {
            for ((name, run), rates) in rows.iter().zip(&mut rates) {
                let rate = run(Load { window, duration, compact_every });
                rates[column].push(rate.with_context(|| format!("{name}, {window} in flight"))?);
            }
        }
    }
    println!("Thousands of commands a second: median (least to most) of {pass_count}.\n");
    let heads: String = windows.iter().map(|window| format!(" {window} in flight |")).collect();
    println!("| row |{heads}\n|---|{}", "---|".repeat(windows.len()));
    for ((name, _), rates) in rows.iter().zip(rates) {
        println!("| `{name}` |{}", rates.into_iter().map(cell).collect::<String>());
    }
    Ok(())
}

fn cell(mut rates: Vec<f64>) -> String {
    rates.sort_by(f64::total_cmp);
    let [least, median, most] = [0, rates.len() / 2, rates.len() - 1].map(|at| rates[at] / 1e3);
    format!(" {median:.0} ({least:.0} to {most:.0}) |")
}

impl Options {
    fn parse() -> Result<Self> {
        let mut options = Self {
            rows: Vec::new(),
            windows: vec![1, 64, 1_024],
            pass_count: 7,
            duration: Duration::from_millis(200),
            compact_every: 2_048,
        };
        let mut arguments = std::env::args().skip(1);
        while let Some(argument) = arguments.next() {
            let mut count = |max: u64| {
                let count = arguments.next().and_then(|it| it.parse().ok()).unwrap_or(0);
                ensure!((1..=max).contains(&count), "{argument} takes a number from 1 to {max}");
                Ok(count)
            };
            match argument.as_str() {
                "--quick" => {
                    (options.pass_count, options.duration) = (1, Duration::from_millis(50))
                }
                "--in-flight" => options.windows = vec![count(load::WINDOW_MAX)?],
                "--compact-every" => options.compact_every = count(1 << 20)?,
                name => match ROWS.iter().find(|row| row.0 == name) {
                    Some(row) => options.rows.push(*row),
                    None => {
                        bail!("{USAGE}\nrows: {:?}", Vec::from_iter(ROWS.iter().map(|it| it.0)))
                    }
                },
            }
        }
        if options.rows.is_empty() {
            options.rows = ROWS.to_vec();
        }
        Ok(options)
    }
}
