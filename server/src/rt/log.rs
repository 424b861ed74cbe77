//! Lines for the operator, on standard error or in a file.
//!
//! A write to standard error blocks while its pipe is full or its terminal is stopped, and fails
//! once its reader is gone. Cores must not wait for it, so a thread writes the lines. If 1024 lines
//! wait, further ones are dropped and counted.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender, TrySendError};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use coronet_text::{escape_controls, format_count};

use super::log_file::LogFile;

const MAX_QUEUED_LINES: usize = 1024;
/// Longest wait of an ending process for a reader that is stopped.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a flush checks whether the queue has room.
const FULL_QUEUE_PAUSE: Duration = Duration::from_millis(5);

static WRITER: OnceLock<LineWriter> = OnceLock::new();

/// Queues the line and never blocks; a full queue drops it.
pub fn log_line(line: impl Into<String>) {
    shared_writer().push(line.into());
}

/// Appends all further lines to a file instead of standard error.
pub fn log_to_file(path: &Path) -> io::Result<()> {
    shared_writer().push_command(Entry::Redirect(Some(LogFile::open(path)?)));
    Ok(())
}

/// Closes the log file, if there is one.
pub fn log_to_standard_error() {
    shared_writer().push_command(Entry::Redirect(None));
}

/// Continues in a new log file if the old one was renamed.
pub fn reopen_log() {
    shared_writer().push_command(Entry::Reopen);
}

/// Waits until all lines are written, at most 1 s. Call it before the process ends.
pub fn flush_log() {
    shared_writer().flush();
}

/// Starts the writer and logs panics through it. Call it on the main thread: a thread started by a
/// core would be pinned to the core's CPU.
pub fn install_log() {
    shared_writer();
    std::panic::set_hook(Box::new(|panic| {
        let thread = thread::current();
        let name = thread.name().unwrap_or("without name");
        log_line(format!("coronetd: thread {name} {panic}"));
        flush_log();
    }));
}

fn shared_writer() -> &'static LineWriter {
    WRITER.get_or_init(|| {
        // A duplicated descriptor: a thread that blocks in `io::stderr()` holds its lock.
        match io::stderr().as_fd().try_clone_to_owned() {
            Ok(fd) => LineWriter::start(File::from(fd)),
            Err(_) => LineWriter::start(io::stderr()),
        }
    })
}

enum Entry {
    Line(String),
    /// Dropped once all earlier lines are written.
    Flush(mpsc::Sender<()>),
    /// `None`: to standard error.
    Redirect(Option<LogFile>),
    Reopen,
}

struct LineWriter {
    entries: SyncSender<Entry>,
    dropped: Arc<AtomicU64>,
}

impl LineWriter {
    fn start(output: impl Write + Send + 'static) -> Self {
        let (entries, queue) = mpsc::sync_channel(MAX_QUEUED_LINES);
        let dropped = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&dropped);
        let writer = thread::Builder::new().name("log".to_owned());
        // If the thread cannot start, the queue is closed and `push` writes the lines itself.
        let _ = writer.spawn(move || write_lines(output, &queue, &counter));
        Self { entries, dropped }
    }

    fn push(&self, line: String) {
        match self.entries.try_send(Entry::Line(line)) {
            Err(TrySendError::Full(_)) => {
                self.dropped.fetch_add(1, Ordering::Relaxed);
            }
            Err(TrySendError::Disconnected(Entry::Line(line))) => {
                let _ = writeln!(io::stderr(), "{line}");
            }
            _ => {}
        }
    }

    /// Waits up to 1 s for room in the queue, so cores must not call it.
    fn push_command(&self, mut entry: Entry) {
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        while let Err(TrySendError::Full(rejected)) = self.entries.try_send(entry) {
            if Instant::now() >= deadline {
                return;
            }
            entry = rejected;
            thread::sleep(FULL_QUEUE_PAUSE);
        }
    }

    fn flush(&self) {
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        let (done_tx, done_rx) = mpsc::channel();
        self.push_command(Entry::Flush(done_tx));
        let _ = done_rx.recv_timeout(deadline.saturating_duration_since(Instant::now()));
    }
}

fn write_lines(mut output: impl Write, queue: &Receiver<Entry>, dropped: &AtomicU64) {
    let mut file: Option<LogFile> = None;
    for entry in queue {
        match entry {
            Entry::Line(line) => {
                write_line(&mut output, file.as_mut(), &line);
                let count = dropped.swap(0, Ordering::Relaxed);
                if count > 0 {
                    let notice = format!(
                        "coronetd: {} dropped because the log was \
                         blocked; check its reader or disk",
                        format_count(count, "line")
                    );
                    write_line(&mut output, file.as_mut(), &notice);
                }
            }
            Entry::Flush(done) => drop(done),
            Entry::Redirect(target) => file = target,
            Entry::Reopen => file.iter_mut().for_each(LogFile::reopen),
        }
    }
}

/// A line that the file does not take, as on a full disk, goes to `output`.
fn write_line(output: &mut impl Write, file: Option<&mut LogFile>, line: &str) {
    let line = escape_controls(line.as_bytes());
    if file.is_none_or(|file| file.append_line(&line).is_err()) {
        // Fails while the reader is gone; later lines may succeed.
        let _ = output.write_all(format!("{line}\n").as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    /// Blocks until the test drops the sender, then stores what is written.
    struct StoppedReader {
        stopped: Receiver<()>,
        text: Arc<Mutex<Vec<u8>>>,
    }

    impl Write for StoppedReader {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let _ = self.stopped.recv();
            self.text.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn stopped_reader_blocks_no_caller_and_dropped_lines_are_counted() {
        let (resume, stopped) = mpsc::channel();
        let text = Arc::new(Mutex::new(Vec::new()));
        let writer = LineWriter::start(StoppedReader { stopped, text: Arc::clone(&text) });
        let total = MAX_QUEUED_LINES + 100;
        (0..total).for_each(|n| writer.push(format!("line {n}")));
        drop(resume);
        // Unlike `push` and `flush`, these wait as long as needed.
        writer.entries.send(Entry::Line("last".to_owned())).unwrap();
        let (done_tx, done_rx) = mpsc::channel();
        writer.entries.send(Entry::Flush(done_tx)).unwrap();
        done_rx.recv().unwrap_err();
        let text = String::from_utf8(text.lock().unwrap().clone()).unwrap();
        let (dropped, written): (Vec<&str>, Vec<&str>) =
            text.lines().partition(|line| line.starts_with("coronetd: "));
        assert_eq!(dropped.len(), 1, "{text}");
        let count: usize = dropped[0].split(' ').nth(1).unwrap().parse().unwrap();
        assert_eq!(written.len() + count, total + 1);
        assert_eq!(written.last(), Some(&"last"));
    }

    #[test]
    fn flush_waits_for_room_in_the_queue() {
        let (resume, stopped) = mpsc::channel();
        let text = Arc::new(Mutex::new(Vec::new()));
        let writer = LineWriter::start(StoppedReader { stopped, text: Arc::clone(&text) });
        (0..MAX_QUEUED_LINES + 100).for_each(|n| writer.push(format!("line {n}")));
        let reader = thread::spawn(move || {
            thread::sleep(FULL_QUEUE_PAUSE * 4);
            drop(resume);
        });
        writer.flush();
        reader.join().unwrap();
        let text = String::from_utf8(text.lock().unwrap().clone()).unwrap();
        assert!(text.lines().count() > MAX_QUEUED_LINES);
    }

    #[test]
    fn writer_continues_after_a_failed_write() {
        struct FullDisk(Arc<AtomicU64>);
        impl Write for FullDisk {
            fn write(&mut self, _: &[u8]) -> io::Result<usize> {
                self.0.fetch_add(1, Ordering::Relaxed);
                Err(io::ErrorKind::StorageFull.into())
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let writes = Arc::new(AtomicU64::new(0));
        let writer = LineWriter::start(FullDisk(Arc::clone(&writes)));
        writer.push("a".to_owned());
        writer.push("b".to_owned());
        writer.flush();
        assert_eq!(writes.load(Ordering::Relaxed), 2);
    }
}
