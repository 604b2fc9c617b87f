"""One thread a cache hears of every write, and keeps this process's copies right.

It trusts no connection that has not brought an answer: until the first echo is back, reads go to
Redis. The bound on what is read does not depend on this thread being quick: it is counted from the
moment that the last echo vouches for.
"""

import itertools
import logging
import threading
import time
import uuid

from django.core.exceptions import ImproperlyConfigured

from coordination import clock, runtime
from coordination.caches.near import Near
from coordination.caches.reporting import Reporter
from coordination.caches.stores.redis import RedisValues
from coordination.caches.stores.reports import Reports
from coordination.caches.telling import Echo, Question, parse
from coordination.connections.redis_subscription import Subscription
from coordination.exceptions import CoordinationError
from coordination.pauses import pause_ms

logger = logging.getLogger(__name__)

LOOK_S = 1.0
"""How long to wait for a message before looking whether the connection and readers are alive."""
IDLE_S = 60.0
"""How long the thread outlives the last read of a copy."""
GATHER_S = 0.003
"""A pause after messages: else this process's own writers would have to stop for each of them."""
AGAIN_MS, AGAIN_MS_MAX = 50, 2_000


class Listener:
    """Of one cache in one process. Its thread begins with the first `ask`."""

    look_s = LOOK_S

    def __init__(self, values: RedisValues, near: Near, *, patience_s: float) -> None:
        """Nothing is started. `patience_s`: how long to wait for an echo before asking again."""
        self._values = values
        self._near = near
        self._patience_s = patience_s
        self._start_afresh()

    def _start_afresh(self) -> None:
        self._own = f"{self._values.channel}:{uuid.uuid4().hex}"
        self._mutex = threading.Lock()
        self._is_closed = False
        self._stop = threading.Event()
        self._thread: threading.Thread | None = None
        self._subscription: Subscription | None = None
        self._asked: dict[int, float] = {}
        self._questions = itertools.count(1)
        self._reporter = Reporter(self._near, Reports(self._values))

    def ask(self) -> None:
        """See to it that the copies become fresh, without waiting for that."""
        runtime.check_fork()
        if not self._mutex.acquire(blocking=False):
            return
        try:
            if self._thread is None:
                self._start()
            elif self._subscription is not None and not self._is_asking():
                question = self._question()
                # Where no connection is idle the next read asks: this one may be in an event loop.
                if not self._values.begin_echo(self._own, question):
                    self._asked.pop(question, None)
        finally:
            self._mutex.release()

    def close(self) -> None:
        """End the thread; the copies are not fresh any more."""
        self._is_closed = True
        thread = self._thread
        self.pause()
        if thread is not None:
            thread.join(timeout=LOOK_S * 2)

    def pause(self) -> None:
        """Ask the thread to end. The next read starts another."""
        self._stop.set()
        if (subscription := self._subscription) is not None:
            subscription.shut()

    def forked(self) -> None:
        """In a child, where the thread is not: the connection is the parent's."""
        if self._subscription is not None:
            self._subscription.close()
        self._start_afresh()

    def _start(self) -> None:
        self._stop.clear()
        if self._is_closed or runtime.pausing():
            return
        try:
            self._thread = runtime.start_thread(self._run, "concord-cache")
        except RuntimeError:
            return  # the process ends, or may have no more threads: reads go to Redis
        except ImproperlyConfigured as error:
            self._is_closed = True
            logger.warning("Every read of %s goes to Redis. %s", self._values.alias, error)

    def _is_asking(self) -> bool:
        newest = max(self._asked.values(), default=0.0)
        return clock.monotonic() - newest < self._patience_s

    def _question(self) -> int:
        question = next(self._questions)
        self._asked[question] = clock.monotonic()
        return question

    def _run(self) -> None:
        failures = 0
        while not self._stop.is_set():
            try:
                if self._listen():
                    break
                failures = 0
            except CoordinationError:
                failures += 1
            except Exception:
                failures += 1
                logger.exception("the thread that listens for changes of a cache goes on")
            wait_ms = pause_ms(failures or 1, base_ms=AGAIN_MS, cap_ms=AGAIN_MS_MAX)
            self._stop.wait(wait_ms / 1000)
        if runtime.pausing():
            self._on_pause()
        # Whoever reads from now on begins another.
        with self._mutex:
            self._thread = None

    def _listen(self) -> bool:
        """Hear changes until the connection is lost; True when nobody needs them any more."""
        self._subscription = subscription = self._values.store.subscribe(
            self._values.channel, self._own
        )
        try:
            # What was told before was not heard.
            self._near.flush()
            self._asked.clear()
            # It brings the script to a server that lacks it.
            self._values.echo(self._own, self._question())
            listening_since = clock.monotonic()
            while not self._stop.is_set():
                self._tick()
                messages = subscription.messages(self.look_s)
                if subscription.cut or (not messages and self.is_silent(LOOK_S)):
                    return False
                if clock.monotonic() - max(self._near.fresh_at, listening_since) > IDLE_S:
                    return True
                for message in messages:
                    self.hear(message)
                self._reporter.step()
                time.sleep(GATHER_S)
            return True
        finally:
            self._subscription = None
            self._near.doubt()
            subscription.close()

    def _tick(self) -> None:
        """What else is to be done now and then, at least every `look_s`."""

    def _on_pause(self) -> None:
        """Clean up in the thread, before it ends for a fork."""

    def is_silent(self, seconds: float) -> bool:
        """Whether a question has waited so long: half a connection looks like a quiet one."""
        now = clock.monotonic()
        # Without a thread nobody would hear the answer; the next read begins one.
        return bool(self._thread) and now - min(list(self._asked.values()), default=now) > seconds

    def hear(self, message: bytes) -> None:
        """Take note of one message."""
        told = parse(message)
        if isinstance(told, Question):
            self._reporter.answer(told)
            return
        if not isinstance(told, Echo):
            self._near.hear(told)
            self._reporter.heard(told)
            return
        asked_at = self._asked.get(told.asked)
        if asked_at is not None:
            heard_at = clock.monotonic()
            self._near.hear_echo(told, asked_at=asked_at)
            self._near.ages.vouch(asked_at=asked_at, heard_at=heard_at, at_us=told.at_us)
            # An earlier question that is not answered by now was lost on its way.
            for number in [number for number in list(self._asked) if number <= told.asked]:
                self._asked.pop(number, None)
