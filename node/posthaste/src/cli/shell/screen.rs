//! Prints above the line that is being edited, and confirms when the text is on the screen.
//!
//! Rustyline's printer only queues a text for the editor's thread, which may print it much later, or never if the shell
//! ends. That thread draws the prompt again after each text, so the prompt reports when it is drawn.

use rustyline::ExternalPrinter;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, mpsc};
use tokio::sync::oneshot;

/// Moves the cursor up and down again. An empty text would not do, as rustyline adds a line break to it.
const INVISIBLE_TEXT: &str = "\x1b[A\n";
const NOT_POISONED: &str = "counting does not panic";

/// The prompt, which counts how often it is drawn.
pub(super) struct Prompt {
    text: String,
    drawings: Mutex<Drawings>,
    changed: Condvar,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
struct Drawings {
    /// How many lines have ended.
    line: u64,
    /// How often the prompt of the current line was drawn.
    count: u64,
}

impl Prompt {
    pub(super) fn new(text: String) -> Self {
        Self { text, drawings: Mutex::default(), changed: Condvar::new() }
    }

    pub(super) fn on_line_ended(&self) {
        let mut drawings = self.lock();
        *drawings = Drawings { line: drawings.line + 1, count: 0 };
        self.changed.notify_all();
    }

    fn lock(&self) -> MutexGuard<'_, Drawings> {
        self.drawings.lock().expect(NOT_POISONED)
    }

    fn wait_until(&self, is_so: impl Fn(Drawings) -> bool) -> Drawings {
        *self.changed.wait_while(self.lock(), |it| !is_so(*it)).expect(NOT_POISONED)
    }
}

impl rustyline::Prompt for Prompt {
    fn raw(&self) -> &str {
        self.lock().count += 1;
        self.changed.notify_all();
        &self.text
    }
}

/// A handle on the thread that prints.
pub(super) struct Screen(mpsc::Sender<(String, oneshot::Sender<()>)>);

impl Screen {
    pub(super) fn start(
        mut printer: impl ExternalPrinter + Send + 'static,
        prompt: Arc<Prompt>,
    ) -> Self {
        let (texts, queued) = mpsc::channel::<(String, oneshot::Sender<()>)>();
        std::thread::spawn(move || {
            for (text, shown) in queued {
                if print_and_wait(&mut printer, &prompt, text).is_err() || shown.send(()).is_err() {
                    return;
                }
            }
        });
        Self(texts)
    }

    /// Prints whole lines. The answer comes when they are on the screen, and is an error if printing failed.
    pub(super) fn print(&self, text: String) -> oneshot::Receiver<()> {
        let (shown, answer) = oneshot::channel();
        let _is_running = self.0.send((text, shown));
        answer
    }
}

fn print_and_wait(
    printer: &mut impl ExternalPrinter,
    prompt: &Prompt,
    text: String,
) -> rustyline::Result<()> {
    let mut text = Some(text);
    loop {
        let line = prompt.wait_until(|it| it.count > 0).line;
        text.take().map_or(Ok(()), |text| printer.print(text))?;
        // The queue holds one text, so this returns when the editor has taken ours, and its next drawing follows ours.
        printer.print(INVISIBLE_TEXT.to_owned())?;
        let before = *prompt.lock();
        printer.print(INVISIBLE_TEXT.to_owned())?;
        // Between two lines the printer bypasses its queue, so a line that ended meanwhile proves nothing.
        if before.line == line && prompt.wait_until(|it| it != before).line == line {
            return Ok(());
        }
    }
}
