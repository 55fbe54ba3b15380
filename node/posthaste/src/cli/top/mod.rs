//! `posthaste top`: a read-only terminal version of the web console.
//!
//! Owns the terminal and the event loop. Next: `source` for the requests, `view` for the keys, `draw` for the screen.

mod draw;
mod nodes;
mod queues;
mod source;
#[cfg(test)]
mod tests;
mod view;
mod words;

use super::Outcome;
use super::failure::Failure;
use super::output::Printer;
use client::{Client, ErrorKind, Pass};
use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event};
use source::Source;
use std::io::{self, IsTerminal};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use view::View;

const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn top(client: &Client, pass: Option<Pass>, printer: Printer) -> Outcome {
    if !printer.is_json() && !io::stdout().is_terminal() {
        return Err(Failure::Usage(
            "top needs a terminal; with --json it prints the state once".into(),
        ));
    }
    let (mut source, mut view) = (Source::new(client, pass), View::default());
    view.apply_fetch_result(Ok(source
        .read(&view.wanted)
        .await
        .map_err(|why| Failure::Refused(ErrorKind::Unavailable, why))?));
    if printer.is_json() {
        return Ok(printer.record(&view.state, &[], Vec::new())?);
    }
    let ended = run(ratatui::try_init()?, source, view).await;
    ratatui::restore();
    Ok(ended?)
}

async fn run(mut terminal: DefaultTerminal, mut source: Source, mut view: View) -> io::Result<()> {
    let (sender, mut events) = mpsc::channel(64);
    std::thread::spawn(move || while sender.blocking_send(event::read()).is_ok() {});
    let mut terminated = signal(SignalKind::terminate())?;
    let mut pause = Duration::ZERO;
    loop {
        let (wanted, paused) = (view.wanted.clone(), tokio::time::sleep(pause));
        let mut reading = std::pin::pin!(async {
            paused.await;
            source.read(&wanted).await
        });
        // Key presses are handled even while a node is slow to answer.
        pause = loop {
            terminal.draw(|frame| draw::draw(frame, &mut view))?;
            if view.wanted != wanted {
                break Duration::ZERO;
            }
            tokio::select! {
                read = &mut reading => {
                    view.apply_fetch_result(read);
                    break REFRESH_INTERVAL;
                }
                Some(event) = events.recv() => {
                    if let Event::Key(key) = event? && view.on_key(key).is_break() {
                        return Ok(());
                    }
                }
                _ = terminated.recv() => return Ok(()),
            }
        };
    }
}
