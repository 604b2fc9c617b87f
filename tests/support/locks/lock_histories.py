"""Event histories of one resource, built explicitly or by a simulated lock."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Any

from hypothesis import strategies as st

from coordination.kernel.events import StoreEvent
from coordination.locks.core.types import LockMode

KEY = "redis lock a"
BEGIN_US = 1_795_000_000_000_000
SECOND = 1_000_000


@dataclass
class History:
    """Builds events in version order. `at` is in seconds from the start."""

    key: str = KEY
    events: list[StoreEvent] = field(default_factory=list)
    era: int = 0
    session_bound: bool = False

    def add(self, kind: str, at: float, id_: str, token: int = 0, **data: Any) -> History:
        """Append one event."""
        version = self.events[-1].version + 1 if self.events else 1
        era = {"era": self.era} if self.era else {}
        self.events.append(
            StoreEvent(
                kind=f"lock.{kind}",
                object="lock",
                name=self.key,
                version=version,
                at_us=BEGIN_US + round(at * SECOND),
                node="test",
                data={"id": id_, "token": token, **era, **data},
            )
        )
        return self

    def granted(self, at: float, id_: str, token: int, **options: Any) -> History:
        """Append a grant. Accepts `ttl` in seconds, `mode` and `limit`."""
        return self._given("granted", at, id_, token, **options)

    def handed(self, at: float, id_: str, token: int, **options: Any) -> History:
        """Append a handover."""
        return self._given("handed", at, id_, token, **{"ttl": 1.5, **options})

    def waiting(self, at: float, id_: str, *, mode: str = "exclusive", limit: int = 1) -> History:
        """Append a new waiter."""
        return self.add("waiting", at, id_, mode=mode, limit=limit, until=0, who=who(id_))

    def renewed(self, at: float, id_: str, token: int, *, ttl: float = 30) -> History:
        """Append a renewal."""
        return self.add("renewed", at, id_, token, until=BEGIN_US + round((at + ttl) * SECOND))

    def released(self, at: float, id_: str, token: int) -> History:
        """Append a release."""
        return self.add("released", at, id_, token)

    def expired(self, at: float, id_: str, token: int) -> History:
        """Append an expiry."""
        return self.add("expired", at, id_, token, state="held")

    def _given(
        self,
        kind: str,
        at: float,
        id_: str,
        token: int,
        *,
        ttl: float = 30,
        mode: str = "exclusive",
        limit: int = 1,
    ) -> History:
        until = BEGIN_US + round((at + ttl) * SECOND)
        data = {"mode": mode, "limit": limit, "until": until, "who": who(id_)}
        if self.session_bound:
            data["session_bound"] = True
        return self.add(kind, at, id_, token, **data)


def who(id_: str) -> dict[str, Any]:
    return {"owner": f"owner-{id_}", "context": f"task-{id_}", "node": "test", "metadata": {}}


@dataclass
class Simulated:
    """A correct lock with FIFO handovers, leases and a single clock."""

    history: History = field(default_factory=History)
    tick: int = 0
    """Time advances in whole tenths of a second, so that expiry times are exact."""
    token: int = 100
    called: int = 0
    held: dict[str, tuple[str, int, int, int, bool]] = field(default_factory=dict)
    """Maps a request id to its mode, limit, expiry, token and whether it is an unconfirmed
    handover.
    """
    queue: list[tuple[str, str, int]] = field(default_factory=list)

    @property
    def now(self) -> float:
        """In seconds."""
        return self.tick / 10

    def clear(self) -> None:
        for id_, (_, _, end, token, _) in list(self.held.items()):
            if end <= self.tick:
                del self.held[id_]
                self.history.expired(self.now, id_, token)

    def admits(self, mode: str, limit: int) -> bool:
        modes = [each[0] for each in self.held.values()]
        if mode == "shared":
            return all(each == "shared" for each in modes)
        return len(modes) < limit if mode == "permit" else not modes

    def serve(self) -> None:
        while self.queue and self.admits(*self.queue[0][1:]):
            id_, mode, limit = self.queue.pop(0)
            self.token += 1
            self.held[id_] = (mode, limit, self.tick + 15, self.token, True)
            self.history.handed(self.now, id_, self.token, mode=mode, limit=limit)

    def ask(self, mode: str, limit: int, ttl: int) -> None:
        self.clear()
        self.serve()
        self.called += 1
        id_ = f"c{self.called}"
        if not self.queue and self.admits(mode, limit):
            self.token += 1
            self.held[id_] = (mode, limit, self.tick + ttl, self.token, False)
            self.history.granted(self.now, id_, self.token, ttl=ttl / 10, mode=mode, limit=limit)
        else:
            self.queue.append((id_, mode, limit))
            self.history.waiting(self.now, id_, mode=mode, limit=limit)

    def claim(self, ttl: int) -> None:
        self.clear()
        for id_, (mode, limit, _, token, claimed) in list(self.held.items()):
            if claimed:
                self.held[id_] = (mode, limit, self.tick + ttl, token, False)
                self.history.granted(self.now, id_, token, ttl=ttl / 10, mode=mode, limit=limit)

    def renew(self, number: int, ttl: int) -> None:
        self.clear()
        if self.held:
            id_ = sorted(self.held)[number % len(self.held)]
            mode, limit, _, token, claimed = self.held[id_]
            self.held[id_] = (mode, limit, self.tick + ttl, token, claimed)
            self.history.renewed(self.now, id_, token, ttl=ttl / 10)
        self.serve()

    def release(self, number: int) -> None:
        self.clear()
        id_ = f"c{1 + number % max(1, self.called)}"
        if id_ in self.held:
            self.history.released(self.now, id_, self.held.pop(id_)[3])
        elif id_ in [each[0] for each in self.queue]:
            self.queue = [each for each in self.queue if each[0] != id_]
            self.history.add("gave_up", self.now, id_)
        else:
            self.history.add("release_refused", self.now, id_)
        self.serve()

    def force(self) -> None:
        self.clear()
        for id_, (*_, token, _) in self.held.items():
            self.history.add("forced", self.now, id_, token, actor="me", reason="stuck")
        self.held.clear()
        self.token += 1
        self.serve()


@st.composite
def histories(draw: st.DrawFn) -> list[StoreEvent]:
    """Generate histories of a correct lock."""
    kind = draw(st.sampled_from([LockMode.EXCLUSIVE, LockMode.PERMIT]))
    simulated = Simulated()
    numbers, ttls = st.integers(0, 20), st.sampled_from([5, 20, 50])
    simulated.ask(kind, 2, 20)
    for _ in range(draw(st.integers(1, 40))):
        simulated.tick += draw(st.sampled_from([0, 1, 4, 10, 30]))
        match draw(st.sampled_from("aaacccrrlllf")):
            case "a":
                shared = kind is LockMode.EXCLUSIVE and draw(st.booleans())
                simulated.ask(LockMode.SHARED if shared else kind, 2, draw(ttls))
            case "c":
                simulated.claim(draw(ttls))
            case "r":
                simulated.renew(draw(numbers), draw(ttls))
            case "l":
                simulated.release(draw(numbers))
            case "f":
                simulated.force()
    return simulated.history.events


def renumbered(events: list[StoreEvent]) -> list[StoreEvent]:
    """Return the events with consecutive versions."""
    return [replace(event, version=number) for number, event in enumerate(events, 1)]
