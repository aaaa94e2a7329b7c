//! Shows on a terminal how far a long step has come. It writes nothing if standard error is a file or a pipe,
//! or if the step is short.

use std::io::{IsTerminal, Write, stderr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// A step that is under way. Dropping it removes its line from the terminal.
#[derive(Debug)]
pub(crate) struct ProgressLine {
    done: Arc<AtomicUsize>,
    /// The thread that draws the line. It ends when the sender is dropped.
    drawing: Option<(Sender<()>, JoinHandle<()>)>,
}

impl ProgressLine {
    /// Begins a step. `total` is the number of its items, if that is known.
    #[must_use]
    pub(crate) fn start(step: &'static str, total: Option<usize>) -> ProgressLine {
        let done = Arc::new(AtomicUsize::new(0));
        if !stderr().is_terminal() || std::env::var_os("TERM").is_some_and(|term| term == "dumb") {
            return ProgressLine { done, drawing: None };
        }
        let (stop, stopped) = mpsc::channel();
        let count = Arc::clone(&done);
        let thread = thread::Builder::new().spawn(move || draw(step, &count, total, &stopped));
        let drawing = thread.ok().map(|thread| (stop, thread));
        ProgressLine { done, drawing }
    }

    /// Counts one item.
    pub(crate) fn advance(&self) {
        self.advance_by(1);
    }

    /// Counts several items.
    pub(crate) fn advance_by(&self, items: usize) {
        self.done.fetch_add(items, Ordering::Relaxed);
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.drawing.take() {
            drop(stop);
            let _only_draws = thread.join();
        }
    }
}

fn draw(step: &str, done: &AtomicUsize, total: Option<usize>, stopped: &Receiver<()>) {
    // The cursor goes back to the start of the line, so that a line of the log overwrites the text.
    let show = |text: &str| drop(stderr().write_all(format!("{text}\x1b[K\r").as_bytes()));
    let start = Instant::now();
    let mut shown = false;
    while stopped.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout) {
        show(&line(
            step,
            done.load(Ordering::Relaxed),
            total,
            start.elapsed().as_secs(),
        ));
        shown = true;
    }
    if shown {
        show("");
    }
}

fn line(step: &str, done: usize, total: Option<usize>, seconds: u64) -> String {
    match (done, total) {
        (_, Some(total @ 1..)) => format!("{step}: {done} of {total}, {}% ({seconds} s)", done * 100 / total),
        (0, _) => format!("{step} ({seconds} s)"),
        (_, _) => format!("{step}: {done} ({seconds} s)"),
    }
}

const PERIOD: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::line;

    #[test]
    fn the_line_has_the_numbers_that_are_known() {
        assert_eq!(line("saving", 1, Some(4), 2), "saving: 1 of 4, 25% (2 s)");
        assert_eq!(line("saving", 1, None, 2), "saving: 1 (2 s)");
        assert_eq!(line("saving", 0, Some(0), 2), "saving (2 s)");
    }
}
