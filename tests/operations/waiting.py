"""Bounded waiting for conditions."""

import time
from collections.abc import Callable

POLL_SECONDS = 0.1


class Stuck(Exception):
    """An action cannot go on: a command was refused, or a state was not reached in time."""


def poll(seconds: float, condition: Callable[[], bool]) -> bool:
    """Returns true as soon as the condition holds, and false when the time is over."""
    deadline = time.monotonic() + seconds
    pause = POLL_SECONDS / 8
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(pause)
        pause = min(2 * pause, POLL_SECONDS)
    return True


def require(seconds: float, obstacle: Callable[[], str | None]) -> None:
    """Waits until `obstacle` returns None. Raises Stuck with its last answer when the time is over."""
    if not poll(seconds, lambda: obstacle() is None) and (reason := obstacle()):
        raise Stuck(f"after {seconds:.0f} s {reason}")
