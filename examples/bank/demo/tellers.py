"""Tellers that divide the customers on a hash ring, and count visits in a write-back cache."""

import random

from django.core.cache import caches

from coordination.caches import ModelSource
from coordination.membership import Membership

RING = "bank.tellers"
TELLERS = ("teller-1", "teller-2", "teller-3")
CUSTOMERS = 200
BREAK_SHARE = 0.005
"""The chance at each visit that the last teller starts or ends a break."""


class VisitCounts(ModelSource):
    """The rows behind the cache `visits`."""

    model = "bank.Visits"
    key = "customer:{customer}"
    fields = "count"
    using = "bank_a"


class Tellers:
    """The members of the ring. The last one takes breaks, so that the shares change."""

    def __init__(self) -> None:
        self._rng = random.Random("tellers")
        self._memberships = {name: Membership(RING) for name in TELLERS}
        self._present: set[str] = set()
        self._on_break = False

    def serve_customer(self) -> None:
        """Count a visit of a random customer, if the ring has a teller for that customer."""
        self._on_break ^= self._rng.random() < BREAK_SHARE
        self._set_present(TELLERS[:-1] if self._on_break else TELLERS)
        key = f"customer:{self._rng.randint(1, CUSTOMERS)}"
        teller = self._memberships[TELLERS[0]].ring().owner(key)
        if teller in self._present:
            caches["visits"].set(key, caches["visits"].get(key, 0) + 1)

    def leave(self) -> None:
        """Remove every teller from the ring."""
        self._set_present(())

    def _set_present(self, names: tuple[str, ...]) -> None:
        for name, membership in self._memberships.items():
            if name in names and name not in self._present:
                membership.join(name)
                self._present.add(name)
            elif name not in names and name in self._present:
                membership.leave()
                self._present.remove(name)
