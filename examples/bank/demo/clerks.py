"""Simulated clerks that contend for locks on account files, a vault and the closing of the books.

They move no money. They give the dashboard contended locks and active counters and caches to show.
"""

import logging
import random
from collections.abc import Callable
from functools import partial

from coordination import Grant, election, lock, multilock, semaphore
from coordination.exceptions import CoordinationError
from examples.bank.demo.actors import Actor
from examples.bank.demo.counters import (
    claim_statement_number,
    count_customers,
    count_file_view,
    count_letters,
)
from examples.bank.demo.exchange_rates import quote, update_rate

logger = logging.getLogger(__name__)

FILES = 24
VAULT_PERMITS = 2
RETRY_S = 2.0


class Clerks(Actor):
    """One thread per clerk, one that campaigns to close the books, and one that updates rates."""

    def __init__(self, count: int) -> None:
        clerks = [partial(self._work, f"clerk-{number}") for number in range(1, count + 1)]
        super().__init__([*clerks, self._close_the_books, self._follow_the_market] if count else [])

    def _work(self, clerk: str) -> None:
        rng = random.Random(clerk)
        duties: list[Callable[[str, random.Random], None]] = [
            *[self._edit_a_file] * 5,
            *[self._read_a_file] * 3,
            self._move_between_files,
            self._fetch_from_the_vault,
            *[count_customers] * 3,
            *[count_letters] * 2,
            claim_statement_number,
            count_file_view,
            *[quote] * 5,
        ]
        while not self._stop.is_set():
            try:
                rng.choice(duties)(clerk, rng)
            except CoordinationError as error:
                logger.debug("%s: %s", clerk, error)
                self._stop.wait(RETRY_S)
            self._stop.wait(rng.uniform(0.1, 0.8))

    def _edit_a_file(self, clerk: str, rng: random.Random) -> None:
        why = {"why": rng.choice(["address", "statement", "limit"])}
        with lock(_file(rng), owner=clerk, ttl=10, wait=5, metadata=why):
            self._stop.wait(rng.uniform(0.1, 1.5))

    def _read_a_file(self, clerk: str, rng: random.Random) -> None:
        with lock(_file(rng), owner=clerk, ttl=10, wait=5, shared=True):
            self._stop.wait(rng.uniform(0.1, 0.6))

    def _move_between_files(self, clerk: str, rng: random.Random) -> None:
        files = {_file(rng), _file(rng)}
        with multilock(*files, owner=clerk, ttl=10, wait=5):
            self._stop.wait(rng.uniform(0.1, 0.4))

    def _fetch_from_the_vault(self, clerk: str, rng: random.Random) -> None:
        with semaphore("vault", permits=VAULT_PERMITS, owner=clerk, ttl=10, wait=5):
            self._stop.wait(rng.uniform(0.5, 3.0))

    def _close_the_books(self) -> None:
        rng = random.Random("closing")
        closing_election = election("closing-of-books", ttl=10, owner="closing")

        def close(term: Grant) -> None:
            self._stop.wait(rng.uniform(5, 20))
            term.ensure_held()

        while not self._stop.is_set():
            try:
                closing_election.run(close, stop=self._stop)
            except CoordinationError as error:
                logger.debug("closing: %s", error)
            self._stop.wait(RETRY_S)

    def _follow_the_market(self) -> None:
        rng = random.Random("market")
        while not self._stop.is_set():
            try:
                update_rate(rng)
            except CoordinationError as error:
                logger.debug("rates: %s", error)
                self._stop.wait(RETRY_S)
            self._stop.wait(rng.uniform(0.05, 0.5))


def _file(rng: random.Random) -> str:
    """Pick a file's lock name, favouring low numbers so that some locks are contended."""
    return f"file:{1 + int(FILES * rng.random() ** 3)}"
