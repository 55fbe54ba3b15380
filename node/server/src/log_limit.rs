//! Rate-limits log lines, so that a remote caller cannot flood the log.

use engine::time::Micros;

const WINDOW: Micros = Micros::from_secs(1);
const LINES_PER_WINDOW_MAX: u32 = 10;

/// Allows ten log lines per second, and counts the suppressed ones.
#[derive(Debug, Default)]
pub struct LogLimit {
    window_start: Micros,
    lines: u32,
    suppressed: u64,
}

impl LogLimit {
    /// Returns `None` if a line at `now` must be suppressed, and otherwise the number of lines suppressed since the
    /// last one that was written.
    pub fn try_admit_line(&mut self, now: Micros) -> Option<u64> {
        if now.since(self.window_start) >= WINDOW {
            self.window_start = now;
            self.lines = 0;
        }
        if self.lines >= LINES_PER_WINDOW_MAX {
            self.suppressed += 1;
            return None;
        }
        self.lines += 1;
        Some(core::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_eleventh_line_of_a_second_is_suppressed_and_counted() {
        let mut limit = LogLimit::default();
        for _ in 0..LINES_PER_WINDOW_MAX {
            assert_eq!(limit.try_admit_line(Micros::from_millis(1)), Some(0));
        }
        assert_eq!(limit.try_admit_line(Micros::from_millis(2)), None);
        assert_eq!(limit.try_admit_line(Micros::from_millis(3)), None);
        assert_eq!(limit.try_admit_line(Micros::from_millis(1_001)), Some(2));
    }
}
