//! Wakes the generator's poll at the time of the next request; epoll's own timeout is in milliseconds.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use mio::unix::SourceFd;
use mio::{Interest, Poll, Token};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

const NANOS_PER_SECOND: u64 = 1_000_000_000;

pub struct Alarm {
    timer: OwnedFd,
    /// The time that the timer is set to, by the generator's clock.
    due: u64,
}

impl Alarm {
    pub const TOKEN: Token = Token(usize::MAX);

    pub fn register(poll: &Poll) -> io::Result<Alarm> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        let source = &mut SourceFd(&timer.as_raw_fd());
        poll.registry().register(source, Alarm::TOKEN, Interest::READABLE)?;
        Ok(Alarm { timer, due: 0 })
    }

    /// Rings once at `due`, which is after `now`. Setting the timer clears its last ring.
    pub fn set(&mut self, due: u64, now: u64) -> io::Result<()> {
        if std::mem::replace(&mut self.due, due) == due {
            return Ok(());
        }
        let wait = due - now;
        let it_value = Timespec {
            tv_sec: (wait / NANOS_PER_SECOND) as i64,
            tv_nsec: (wait % NANOS_PER_SECOND) as i64,
        };
        let once = Itimerspec { it_interval: Timespec::default(), it_value };
        timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &once)?;
        Ok(())
    }
}
