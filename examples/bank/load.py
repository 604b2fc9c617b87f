"""An open-loop load generator for the SmallBank mix: transactions start at fixed times.

`manage.py demo` uses it, and so do tests that kill processes under load. The same seed generates
the same transactions, however the threads interleave.
"""

import contextlib
import math
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from random import Random
from typing import Any, Self

import structlog
from django.db import InterfaceError, OperationalError, connections

from coordination import distributed_transaction, exceptions
from coordination.transactions.api import DistributedTransaction
from examples.bank import transfers
from examples.bank.books import DeclinedError
from examples.bank.databases import atomic_spans_both, database_of
from examples.bank.latencies import Latencies
from examples.bank.models import Account
from examples.bank.statistics import LoadResult, LoadSample, LoadStatistics
from examples.bank.transaction_mix import BankOperation, Holdings, TransactionChoice, choose, legs

log = structlog.get_logger(__name__)

LATE_S_MAX = 1.0
"""A transaction that is this late is skipped, so that an outage is not followed by a burst."""
BACKOFF_S_MIN = 0.05
BACKOFF_S_MAX = 1.0
REASONS_MAX = 100
ATOMIC_SHARE = 0.8
"""The share of transactions that use plain `atomic()`, if that covers both databases."""


class Load:
    """Threads that start `rate` transactions per second until stopped.

    With `ATOMIC_DATABASES`, most use plain `atomic()`. The rest use participants, and only those
    have a gid in their sample and follow `wait` and `deadline`.

    Args:
        rate: transactions started per second. Throughput also depends on `threads`, because each
            thread waits for its transaction's outcome.
        threads: the maximum number of transactions in flight.
        seed: the random seed for generating transactions.
        accounts: the mix uses accounts 1..`accounts`, which must already exist.
        wait: whether to wait for each outcome. If False, only submissions are counted.
        deadline: seconds after which an undecided transaction aborts.
        on_sample: called in the load's threads with the sample of each transaction.
    """

    def __init__(
        self,
        *,
        rate: float,
        threads: int,
        seed: int = 1,
        accounts: int = 200,
        wait: bool = True,
        deadline: float = 10,
        on_sample: Callable[[LoadSample], None] | None = None,
    ) -> None:
        if not (math.isfinite(rate) and rate > 0):
            raise ValueError(f"rate must be above zero, not {rate}")
        if threads < 1:
            raise ValueError(f"threads must be at least 1, not {threads}")
        if accounts < 2:
            raise ValueError(f"accounts must be at least 2, not {accounts}")
        self._rate = rate
        self._seed = seed
        self._accounts = accounts
        self._wait = wait
        self._deadline = deadline
        self._on_sample = on_sample
        self._atomic_share = ATOMIC_SHARE if atomic_spans_both() else 0.0
        self._stopping = threading.Event()
        self._lock = threading.Lock()
        self._next_index = 0
        self._missed = 0
        self._results: Counter[LoadResult] = Counter()
        self._reasons: Counter[str] = Counter()
        self._latencies = Latencies()
        self._started_at = math.inf
        self._stopped_at: float | None = None
        self._threads = [
            threading.Thread(target=self._work, name=f"load-{number}", daemon=True)
            for number in range(threads)
        ]

    def start(self) -> Self:
        """Start generating transactions. A load can be started only once."""
        self._started_at = time.monotonic()
        for thread in self._threads:
            thread.start()
        return self

    def stop(self, *, wait: float = 20) -> LoadStatistics:
        """Stop, wait up to `wait` seconds for transactions in flight, and return the statistics."""
        self._stopping.set()
        give_up_at = time.monotonic() + wait
        for thread in self._threads:
            thread.join(max(0.0, give_up_at - time.monotonic()))
        if self._stopped_at is None:
            self._stopped_at = time.monotonic()
        return self.statistics()

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def in_flight(self) -> int:
        """The number of threads still running; zero once the load has drained."""
        return sum(thread.is_alive() for thread in self._threads)

    def statistics(self) -> LoadStatistics:
        """Return the statistics since the start."""
        until = self._stopped_at if self._stopped_at is not None else time.monotonic()
        seconds = max(0.0, until - self._started_at)
        with self._lock:
            return LoadStatistics(
                seconds=seconds,
                results=self._results.copy(),
                reasons=self._reasons.copy(),
                missed=self._missed,
                latencies=self._latencies.copy(),
            )

    def _work(self) -> None:
        outages = 0
        try:
            for index, due_at in self._arrivals():
                result = self._start_transaction(index, due_at)
                outages = (
                    outages + 1 if result in (LoadResult.UNAVAILABLE, LoadResult.FAILED) else 0
                )
                if outages:
                    self._recover(outages)
        finally:
            connections.close_all()

    def _arrivals(self) -> Iterator[tuple[int, float]]:
        """Yield each transaction's index and due time when it is due, to exactly one thread."""
        while True:
            with self._lock:
                oldest_due = (time.monotonic() - LATE_S_MAX - self._started_at) * self._rate
                skipped = max(0, math.ceil(oldest_due) - self._next_index)
                self._missed += skipped
                index = self._next_index + skipped
                self._next_index = index + 1
            due_at = self._started_at + index / self._rate
            if self._stopping.wait(max(0.0, due_at - time.monotonic())):
                return
            yield index, due_at

    def _start_transaction(self, index: int, due_at: float) -> LoadResult:
        random = Random(f"{self._seed}:{index}")
        choice = choose(random, accounts=self._accounts)
        tx = None
        if random.random() >= self._atomic_share:
            tx = distributed_transaction(
                f"bank.{choice.operation}", deadline=self._deadline, wait=self._wait
            )
        result, reason = self._run(tx, choice)
        sample = LoadSample(
            index=index,
            operation=choice.operation,
            gid=None if tx is None else tx.gid,
            result=result,
            reason=reason,
            latency_ms=(time.monotonic() - due_at) * 1000,
        )
        with self._lock:
            self._results[result] += 1
            if reason is not None:
                known = reason in self._reasons or len(self._reasons) < REASONS_MAX
                self._reasons[reason if known else "other"] += 1
            if result in (LoadResult.COMMITTED, LoadResult.ABORTED, LoadResult.SUBMITTED):
                self._latencies.add(sample.latency_ms)
        if self._on_sample is not None:
            self._on_sample(sample)
        return result

    def _run(
        self, tx: DistributedTransaction | None, choice: TransactionChoice
    ) -> tuple[LoadResult, str | None]:
        try:
            if tx is None:
                transfers.run(choice)
                return LoadResult.COMMITTED, None
            branches = legs(choice, _read_holdings(choice))
            with tx:
                for leg in branches:
                    arguments: dict[str, Any] = dict(leg.arguments)
                    tx.enlist(leg.participant, **arguments)
        except DeclinedError as declined:
            return LoadResult.ABORTED, str(declined)
        except exceptions.TransactionAborted as aborted:
            return LoadResult.ABORTED, aborted.reason or "aborted"
        except exceptions.OutcomeUnknown:
            return LoadResult.UNKNOWN, None
        except (exceptions.StoreUnavailable, InterfaceError, OperationalError) as outage:
            return LoadResult.UNAVAILABLE, type(outage).__name__
        except Exception as defect:  # A bug must not stop the thread.
            log.exception("bank.load.failed", operation=choice.operation)
            return LoadResult.FAILED, type(defect).__name__
        return LoadResult.COMMITTED if self._wait else LoadResult.SUBMITTED, None

    def _recover(self, outages: int) -> None:
        for connection in connections.all(initialized_only=True):
            with contextlib.suppress(InterfaceError, OperationalError):
                connection.close_if_unusable_or_obsolete()
        self._stopping.wait(min(BACKOFF_S_MAX, BACKOFF_S_MIN * 2 ** min(outages, 10)))


def _read_holdings(choice: TransactionChoice) -> Holdings | None:
    if choice.operation is not BankOperation.AMALGAMATE:
        return None
    account = Account.objects.using(database_of(choice.account).alias).get(pk=choice.account)
    return Holdings(savings=account.savings, checking=account.checking)
