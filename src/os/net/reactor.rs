//! `Reactor`, a wrapper around mio's `Poll` that maps tokens to routes.
//!
//! A route is a value, chosen by the caller, that identifies an event source. Streams are registered once, for both
//! directions and edge-triggered, so writes need no `epoll_ctl`. After a readable event, the caller must read until the
//! socket is empty or remember that data remains.
//!
//! Invariants: a token is reused only after its route was removed. Events are delivered in batches, so a route may be
//! removed before its event is handled; the caller must check for that.

use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;
use std::time::Duration;

use mio::event::Source;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use slab::Slab;

use super::timer::Timer;
use crate::sys::clock::monotonic_ns;

/// A readiness event for one registered socket or descriptor, which the caller's route value `R` identifies.
#[derive(Clone, Copy, Debug)]
pub struct Ready<R> {
    pub route: R,
    pub readable: bool,
    pub writable: bool,
    /// Whether the caller must keep reading after a short read. Set if the peer has closed, the socket has an error, or
    /// urgent data (at which a read stops) has arrived.
    pub drain: bool,
}

pub struct Reactor<R> {
    poll: Poll,
    events: Events,
    routes: Slab<R>,
    timer: Option<Timer>,
}

/// The mio token of the reactor's own timer. No other event source uses it.
const TIMER: Token = Token(usize::MAX);

/// The maximum number of events per poll.
const MAX_EVENTS: usize = 1024;

/// The epoll events that each stream is registered for. `PRIORITY` is included only to detect TCP urgent data, which
/// the kernel then reports along with each readable event.
const STREAM_INTERESTS: Interest = Interest::READABLE.add(Interest::WRITABLE).add(Interest::PRIORITY);

impl<R: Copy> Reactor<R> {
    pub fn new() -> io::Result<Reactor<R>> {
        Ok(Reactor { poll: Poll::new()?, events: Events::with_capacity(MAX_EVENTS), routes: Slab::new(), timer: None })
    }

    /// Adds a timerfd that makes `sleep` cheaper. The reactor also works without one.
    pub fn add_timer(&mut self) -> io::Result<()> {
        let timer = Timer::new()?;
        self.poll.registry().register(&mut SourceFd(&timer.fd()), TIMER, Interest::READABLE)?;
        self.timer = Some(timer);
        Ok(())
    }

    /// Registers a stream for reading and writing, and returns its token.
    pub fn add(&mut self, source: &mut impl Source, route: R) -> io::Result<Token> {
        let token = Token(self.routes.insert(route));
        let registered = self.poll.registry().register(source, token, STREAM_INTERESTS);
        if let Err(error) = registered {
            self.routes.remove(token.0);
            return Err(error);
        }
        Ok(token)
    }

    /// Registers a raw descriptor for reading only.
    pub fn add_fd(&mut self, fd: RawFd, route: R) -> io::Result<Token> {
        let token = Token(self.routes.insert(route));
        if let Err(error) = self.poll.registry().register(&mut SourceFd(&fd), token, Interest::READABLE) {
            self.routes.remove(token.0);
            return Err(error);
        }
        Ok(token)
    }

    pub fn remove(&mut self, source: &mut impl Source, token: Token) {
        // A failure is harmless: the descriptor is closed next, which also deregisters it.
        let _ = self.poll.registry().deregister(source);
        self.routes.remove(token.0);
    }

    pub fn remove_fd(&mut self, fd: RawFd, token: Token) {
        let _ = self.poll.registry().deregister(&mut SourceFd(&fd));
        self.routes.remove(token.0);
    }

    /// Waits up to `timeout` for events and appends them to `ready`.
    pub fn wait(&mut self, timeout: Duration, ready: &mut VecDeque<Ready<R>>) -> io::Result<()> {
        self.poll(Some(timeout), ready)
    }

    /// Like `wait`, but cheaper when called in a loop, because it does not rearm the timer on each call. May return
    /// early when the timeout of an earlier call expires. `now_us` is monotonic time.
    pub fn sleep(&mut self, now_us: u64, at_most_us: u64, ready: &mut VecDeque<Ready<R>>) -> io::Result<()> {
        let timer = self.timer.as_mut().filter(|_| at_most_us > 0);
        let is_timed = timer.is_some_and(|timer| timer.fire_within(now_us, at_most_us).is_ok());
        self.poll((!is_timed).then(|| Duration::from_micros(at_most_us)), ready)
    }

    /// Polls without sleeping until `ready` has an event or the monotonic clock reaches `deadline_us`.
    pub fn poll_until(&mut self, deadline_us: u64, ready: &mut VecDeque<Ready<R>>) -> io::Result<()> {
        loop {
            self.wait(Duration::ZERO, ready)?;
            if !ready.is_empty() || monotonic_ns() / 1000 >= deadline_us {
                return Ok(());
            }
        }
    }

    /// Returns true if the last poll fetched all pending events, and false if it filled the event buffer, so that more
    /// may be pending.
    pub fn fetched_all_events(&self) -> bool {
        self.events.iter().count() < MAX_EVENTS
    }

    fn poll(&mut self, timeout: Option<Duration>, ready: &mut VecDeque<Ready<R>>) -> io::Result<()> {
        super::tls::reset_handshake_budget();
        match self.poll.poll(&mut self.events, timeout) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            other => other?,
        }
        for event in &self.events {
            if let Some(&route) = self.routes.get(event.token().0) {
                ready.push_back(Ready {
                    route,
                    readable: event.is_readable(),
                    writable: event.is_writable(),
                    drain: event.is_read_closed() || event.is_error() || event.is_priority(),
                });
            } else if let (TIMER, Some(timer)) = (event.token(), &mut self.timer) {
                timer.on_fired();
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::io::Write;
    use std::time::Instant;

    use mio::net::UnixStream;

    use super::*;

    /// Sleeps once and returns the number of events and the elapsed milliseconds.
    fn sleep(net: &mut Reactor<()>, at_most_ms: u64) -> (usize, u128) {
        let (began, mut ready) = (Instant::now(), VecDeque::new());
        net.sleep(monotonic_ns() / 1000, at_most_ms * 1000, &mut ready).unwrap();
        (ready.len(), began.elapsed().as_millis())
    }

    #[test]
    fn sleep_times_out_regardless_of_how_previous_sleep_ended() {
        let mut net = Reactor::new().unwrap();
        net.add_timer().unwrap();
        let (mut ours, mut theirs) = UnixStream::pair().unwrap();
        net.add(&mut ours, ()).unwrap();
        // An event interrupts the first, long sleep. The next two sleeps time out.
        assert_eq!(sleep(&mut net, 60_000).0, 1);
        assert_matches!(sleep(&mut net, 5), (0, 5..30_000));
        assert_matches!(sleep(&mut net, 5), (0, 5..30_000));
        // Sleeping must still work after `wait` has consumed the timer event of an earlier sleep.
        theirs.write_all(b"x").unwrap();
        assert_eq!(sleep(&mut net, 20).0, 1);
        net.wait(Duration::from_secs(1), &mut VecDeque::new()).unwrap();
        assert_matches!(sleep(&mut net, 5), (0, 5..30_000));
    }
}
