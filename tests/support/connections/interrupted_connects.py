"""A program that connects to Redis while a signal handler raises in the code that calls hiredis.

Its argument is the server's port. It prints how many attempts were interrupted.
"""

import signal
import sys
from types import FrameType

from coordination.connections.redis.opener import RedisOpener
from coordination.connections.redis.pool import RedisPool
from coordination.runtime import clock

ATTEMPTS = 3_000
SIGNAL_EVERY_S = 0.000_1


class Interrupted(Exception):
    """Raised by the signal handler."""


def interrupt(_number: int, frame: FrameType | None) -> None:
    if frame is not None and "pack_command" in frame.f_code.co_names:
        raise Interrupted


def main(port: str) -> None:
    # The database and the protocol are the numbers in the handshake.
    opener = RedisOpener.of_url(url := f"redis://127.0.0.1:{port}/2")
    pool = RedisPool(url, lambda: opener, connect_ms=20_000, protocol=3)
    interrupted = 0
    signal.signal(signal.SIGALRM, interrupt)
    signal.setitimer(signal.ITIMER_REAL, SIGNAL_EVERY_S, SIGNAL_EVERY_S)
    for _ in range(ATTEMPTS):
        try:
            pool.acquire(clock.monotonic() + 20).close()
        except Interrupted:
            interrupted += 1
    signal.setitimer(signal.ITIMER_REAL, 0)
    print(interrupted)


if __name__ == "__main__":
    main(sys.argv[1])
