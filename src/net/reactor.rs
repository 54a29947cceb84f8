//! [`Reactor`]: mio's `Poll` and the routes behind its tokens.
//!
//! *Duty:* wait, and say which route is ready for what. A route is whatever the owner wants to be told. Streams are registered once, for both directions,
//! edge-triggered: there is no `epoll_ctl` per write, and whoever is told "readable" must read until the kernel has
//! no more, or remember that it has not.
//! *Does not know:* what a route is. *Invariant:* a token is reused only after its route was removed; events
//! of one wait are delivered as a batch, so a route may vanish before its event is looked at: the receiver checks.

use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;
use std::time::Duration;

use mio::event::Source;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use slab::Slab;

use super::timer::Timer;

/// One route that is ready.
#[derive(Clone, Copy, Debug)]
pub struct Ready<R> {
    pub route: R,
    pub readable: bool,
    pub writable: bool,
    /// A short read is not the end of reading: the peer will send nothing more, or has sent urgent data, at which a read
    /// stops.
    pub drain: bool,
}

pub struct Reactor<R> {
    poll: Poll,
    events: Events,
    routes: Slab<R>,
    timer: Option<Timer>,
}

/// No route has this token.
const TIMER: Token = Token(usize::MAX);

/// Events taken from the kernel at a time.
const MAX_EVENTS: usize = 1024;

/// Urgent data is asked for only to know of it: the kernel reports it whenever it reports that something has come.
const STREAM_INTERESTS: Interest = Interest::READABLE.add(Interest::WRITABLE).add(Interest::PRIORITY);

impl<R: Copy> Reactor<R> {
    pub fn new() -> io::Result<Reactor<R>> {
        Ok(Reactor { poll: Poll::new()?, events: Events::with_capacity(MAX_EVENTS), routes: Slab::new(), timer: None })
    }

    /// Makes [`Reactor::sleep`] cheaper. It works without.
    pub fn add_timer(&mut self) -> io::Result<()> {
        let timer = Timer::new()?;
        self.poll.registry().register(&mut SourceFd(&timer.fd()), TIMER, Interest::READABLE)?;
        self.timer = Some(timer);
        Ok(())
    }

    /// Registers a stream for both directions; the token is its name from now on.
    pub fn add(&mut self, source: &mut impl Source, route: R) -> io::Result<Token> {
        let token = Token(self.routes.insert(route));
        let registered = self.poll.registry().register(source, token, STREAM_INTERESTS);
        if let Err(error) = registered {
            self.routes.remove(token.0);
            return Err(error);
        }
        Ok(token)
    }

    /// Registers something that is only read, by its descriptor.
    pub fn add_fd(&mut self, fd: RawFd, route: R) -> io::Result<Token> {
        let token = Token(self.routes.insert(route));
        if let Err(error) = self.poll.registry().register(&mut SourceFd(&fd), token, Interest::READABLE) {
            self.routes.remove(token.0);
            return Err(error);
        }
        Ok(token)
    }

    pub fn remove(&mut self, source: &mut impl Source, token: Token) {
        // The descriptor is closed next, which deregisters it as well: a failure here changes nothing.
        let _ = self.poll.registry().deregister(source);
        self.routes.remove(token.0);
    }

    pub fn remove_fd(&mut self, fd: RawFd, token: Token) {
        let _ = self.poll.registry().deregister(&mut SourceFd(&fd));
        self.routes.remove(token.0);
    }

    /// Waits for events, at most so long; appends what is ready to `ready`.
    pub fn wait(&mut self, timeout: Duration, ready: &mut VecDeque<Ready<R>>) -> io::Result<()> {
        self.poll(Some(timeout), ready)
    }

    /// [`Reactor::wait`] for who waits again and again: it may also end when the time of an earlier sleep is up.
    /// `now_us` is of the monotonic clock.
    pub fn sleep(&mut self, now_us: u64, at_most_us: u64, ready: &mut VecDeque<Ready<R>>) -> io::Result<()> {
        let timer = self.timer.as_mut().filter(|_| at_most_us > 0);
        let is_timed = timer.is_some_and(|timer| timer.fire_within(now_us, at_most_us).is_ok());
        self.poll((!is_timed).then(|| Duration::from_micros(at_most_us)), ready)
    }

    /// Whether the kernel had no more events than the last wait took.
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
    use std::io::Write;
    use std::time::Instant;

    use mio::net::UnixStream;

    use super::*;
    use crate::sys::clock::monotonic_ns;

    /// How many events a sleep brought, and how long it took.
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
        // A long one that was cut short, then one that ran out.
        assert_eq!(sleep(&mut net, 60_000).0, 1);
        assert!(matches!(sleep(&mut net, 5), (0, 5..30_000)));
        assert!(matches!(sleep(&mut net, 5), (0, 5..30_000)));
        // One whose end another kind of wait has seen.
        theirs.write_all(b"x").unwrap();
        assert_eq!(sleep(&mut net, 20).0, 1);
        net.wait(Duration::from_secs(1), &mut VecDeque::new()).unwrap();
        assert!(matches!(sleep(&mut net, 5), (0, 5..30_000)));
    }
}
