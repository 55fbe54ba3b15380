//! The costs that no durable broker avoids on this machine: a synced write, the disk's bandwidth, and a round trip.

use crate::cluster::NODES;
use crate::sample::{Latencies, Metrics};
use anyhow::{Context, Result};
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

const BLOCK: [u8; 4_096] = [7; 4_096];
const BLOCKS: u64 = 1_024;

pub fn measure(directory: &Path) -> Result<[(&'static str, Metrics); 5]> {
    let file = || tempfile::tempfile_in(directory).context("cannot write to --dir");
    let files = (0..NODES).map(|_| file()).collect::<Result<Vec<_>>>()?;
    for mut file in &files {
        (0..BLOCKS).try_for_each(|_| file.write_all(&BLOCK))?;
        file.sync_all()?;
    }
    Ok([
        ("synced append of 4 KiB", synced_writes(&[file()?], u64::MAX)?),
        ("synced overwrite of 4 KiB", synced_writes(&files[..1], BLOCKS)?),
        ("synced overwrite of 4 KiB, beside two others", synced_writes(&files, BLOCKS)?),
        ("synced appends of 1 MiB to three files at once", bandwidth(&files)?),
        ("loopback round trip of 256 bytes", round_trips()?),
    ])
}

fn repeat(mut operation: impl FnMut(u64) -> io::Result<()>) -> io::Result<Metrics> {
    let (mut latencies, start) = (Latencies::new(), Instant::now());
    while start.elapsed() < Duration::from_millis(500) {
        let began = Instant::now();
        operation(latencies.count())?;
        latencies.record(began.elapsed());
    }
    Ok(latencies.metrics())
}

/// Writes to all files at once, wrapping around after `blocks`, and measures the first.
fn synced_writes(files: &[File], blocks: u64) -> io::Result<Metrics> {
    let write = |file: &File| {
        repeat(|count| {
            file.write_all_at(&BLOCK, count % blocks * BLOCK.len() as u64)?;
            file.sync_data()
        })
    };
    std::thread::scope(|scope| {
        for file in &files[1..] {
            scope.spawn(|| write(file));
        }
        write(&files[0])
    })
}

/// Appends 256 MiB to each file, and measures their combined rate.
fn bandwidth(files: &[File]) -> io::Result<Metrics> {
    const APPENDS: usize = 256;
    let (chunk, began) = (vec![7; 1 << 20], Instant::now());
    let append = |mut file: &File| {
        (0..APPENDS).try_for_each(|_| file.write_all(&chunk).and_then(|()| file.sync_data()))
    };
    std::thread::scope(|scope| {
        let writers = Vec::from_iter(files.iter().map(|file| scope.spawn(|| append(file))));
        writers.into_iter().try_for_each(|it| it.join().expect("writing does not panic"))
    })?;
    let megabytes = (files.len() * APPENDS * chunk.len()) as f64 / 1e6;
    Ok([("megabytes_per_s".into(), megabytes / began.elapsed().as_secs_f64())].into())
}

fn round_trips() -> io::Result<Metrics> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (mut client, (mut server, _)) =
        (TcpStream::connect(listener.local_addr()?)?, listener.accept()?);
    let mut bytes = [0; 256];
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    std::thread::spawn(move || {
        while server.read_exact(&mut bytes).is_ok() && server.write_all(&bytes).is_ok() {}
    });
    repeat(|_| client.write_all(&bytes).and_then(|()| client.read_exact(&mut bytes)))
}
