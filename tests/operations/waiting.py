"""Bounded waiting for conditions."""

import threading
import time
from collections.abc import Callable, Iterable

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


def run_together(tasks: Iterable[Callable[[], None]], meanwhile: Callable[[], None] | None = None) -> None:
    """Runs each task in a thread, and raises the first exception when all have ended. Calls `meanwhile` twice a second.

    A ThreadPoolExecutor would join its threads in the order of their addresses, which the seed does not determine.
    """
    errors: list[Exception] = []

    def run(task: Callable[[], None]) -> None:
        try:
            task()
        except Exception as error:  # noqa: BLE001
            errors.append(error)

    threads = [threading.Thread(target=run, args=(task,)) for task in tasks]
    for thread in threads:
        thread.start()
    while meanwhile and any(thread.is_alive() for thread in threads):
        time.sleep(0.5)
        meanwhile()
    for thread in threads:
        thread.join()
    if errors:
        raise errors[0]
