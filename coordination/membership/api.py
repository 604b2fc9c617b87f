"""`Membership`: take part in a ring while this process lives, and see who else does."""

import logging
import math
import os
import secrets
import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from types import MappingProxyType

from coordination import clock, registry, runtime
from coordination.exceptions import ConflictError, CoordinationError, InvalidArgument
from coordination.kernel.arguments import json_arguments
from coordination.kernel.names import validate_name
from coordination.kernel.reprs import short_repr
from coordination.membership.beating import process_beats
from coordination.membership.ring import Ring, check_weight
from coordination.membership.stores import member_store
from coordination.membership.types import Member, Roster

logger = logging.getLogger(__name__)

DATA_BYTES_MAX = 4 * 1024
SHARE = 3
"""A beat may take this part of a lease, so two may fail before it ends."""
MARGIN = 0.02
"""The part of a lease that is not relied on: clocks run apart, and the last step takes time."""
AGAIN_S = 0.2
"""How soon a name is asked for again that is still another's."""
SPARE_S = 1.0
"""How much longer than a lease it is asked for."""
NEVER = (-math.inf, -math.inf)


@dataclass(slots=True, eq=False)
class _Watcher:
    call: Callable[[Ring], None]
    told: Ring | None = None


class Membership:
    """The members of one ring. Make one and keep it; threads may share it.

    With `join` this process becomes a member. Who only looks need not join.
    """

    def __init__(self, name: str, using: str | None = None) -> None:
        """Describe it; nothing is sent.

        Args:
            name: of the ring; each has members of its own.
            using: alias of a store on Redis or ZooKeeper; None: as ROUTES say, else DEFAULT.

        Raises:
            InvalidName: the name breaks the rules for names.
            InvalidArgument: no store has this alias.
            NotSupportedByStore: the store is neither a Redis nor a ZooKeeper.
        """
        self.name = validate_name(name)
        self.store = registry.route("ring", name, using=using)
        self.source = self._members = member_store(self.store)
        self.start_afresh()
        runtime.register(after_fork=self.start_afresh, after_patch=self._replace_mutex)

    def start_afresh(self) -> None:
        """In a forked child: its parent is the member, and what it saw is old."""
        self._pid: int | None = None
        """The process that beats for this; None before the first use."""
        self._replace_mutex()
        self._ring = Ring.of({})
        self._roster: Mapping[str, Member] = MappingProxyType({})
        self._me: Member | None = None
        self._left: list[Member] = []
        """To be removed, should the store not have said yet that they are."""
        self._trusted = NEVER
        """When the last beat was sent that was answered well, and until when it may be relied on.
        """
        self._watchers: list[_Watcher] = []

    def _replace_mutex(self) -> None:
        self._mutex = threading.Lock()

    def ring(self) -> Ring:
        """Who owns what, as it was heard of last: at most a second ago while the store answers.

        The first call in a process asks the store, and raises StoreUnavailable or OutcomeUnknown.
        """
        if self._pid != os.getpid():
            self._begin()
        return self._ring

    def members(self) -> Mapping[str, Member]:
        """Name → member, with the weight and data it joined with. As `ring`."""
        if self._pid != os.getpid():
            self._begin()
        return self._roster

    def join(
        self, member: str, *, weight: int = 1, data: Mapping[str, object] | None = None
    ) -> None:
        """Take part under this name until `leave`, or until this process ends.

        While another process has the name it waits, for as long as the lease of one that was
        killed may last. Joined again under the same name, it changes weight and data.

        Args:
            member: the name, one for each process that takes part.
            weight: how much it owns compared with others, from 1 to 100.
            data: what others are to know of it, such as its address: JSON of 4 KiB at most.

        Raises:
            InvalidName, InvalidArgument: before anything is sent; also when this membership has
                joined under another name.
            ConflictError: another living process has the name.
            StoreUnavailable, OutcomeUnknown: it did not join.
        """
        member = validate_name(member, what="member")
        check_weight(weight, member=member)
        try:
            told = dict(data or {})
        except (TypeError, ValueError):
            raise InvalidArgument(f"data must be a dict, not {short_repr(data)}.") from None
        json_arguments(told, what=f"member {member!r}", bytes_max=DATA_BYTES_MAX)
        if self._pid != os.getpid():
            self._begin()
        until, pause = clock.monotonic() + self._lease_s + SPARE_S, threading.Event()
        while not self._joined(member, weight, told):
            if clock.monotonic() > until:
                raise ConflictError(
                    f"Another process is member {member!r} of ring {self.name!r}.",
                    name=self.name,
                    store=self.store,
                )
            pause.wait(AGAIN_S)

    def leave(self) -> None:
        """Take part no more; others take over at once.

        Raises StoreUnavailable or OutcomeUnknown when the store does not say so. It is asked again
        then until it does, and this process does not regard itself as a member in any case.
        """
        runtime.check_fork()
        with self._mutex:
            self._trusted = NEVER
            if self._me is not None:
                self._left.append(self._me)
                self._me = None
            self._beat()

    def still_member(self) -> bool:
        """Whether others still regard this process as a member. Asks nobody.

        It is False before anybody takes over, also in a process that was stopped meanwhile.
        """
        sent_at, until = self._trusted
        return (
            self._pid == os.getpid()
            and sent_at > self._members.doubted_at
            and clock.monotonic() < until
        )

    def watch(self, callback: Callable[[Ring], None]) -> None:
        """Call it soon with the present ring, and with each later one, as long as this is kept.

        In a thread that beats for all members of this process: it must return soon. Whatever it
        raises is logged. Raises as `ring`.
        """
        if self._pid != os.getpid():
            self._begin()
        self._watchers.append(_Watcher(callback))

    def __repr__(self) -> str:
        return f"<Membership of ring {self.name} at {self.store}>"

    # For the thread that beats

    def beat(self) -> None:
        """Renew the lease and hear what is new. Raises CoordinationError."""
        with self._mutex:
            self._beat()

    def tell(self) -> None:
        """Call those who want to know of changes."""
        ring = self._ring
        for watcher in list(self._watchers):
            if watcher.told is not ring:
                watcher.told = ring
                try:
                    watcher.call(ring)
                except BaseException:  # SystemExit would end the heartbeats of every ring
                    logger.exception("%r: a callback failed.", self)

    @property
    def _lease_s(self) -> float:
        return self._members.lease_ms / 1000

    @property
    def _deadline_ms(self) -> int:
        return min(self._members.deadline_ms, self._members.lease_ms // SHARE)

    def _begin(self) -> None:
        process_beats.follow(self)
        self.beat()
        self._pid = os.getpid()

    def _joined(self, name: str, weight: int, data: Mapping[str, object]) -> bool:
        with self._mutex:
            former = self._me
            if former is not None and former.name != name:
                raise InvalidArgument(
                    f"This process is member {former.name!r} of ring {self.name!r}: leave() first.",
                    name=self.name,
                )
            id_ = secrets.token_hex(8) if former is None else former.id
            self._me = Member(name=name, weight=weight, data=data, id=id_)
            process_beats.keep(self)
            try:
                self._beat()
            except CoordinationError:
                if former is None:
                    self._left.append(self._me)
                self._me = former
                raise
            if self._trusted is NEVER:
                self._me = former
                return False
            return True

    def _beat(self) -> None:
        while self._left:
            self._members.leave(self.name, self._left[0], deadline_ms=self._deadline_ms)
            del self._left[0]
        if self._me is None:
            process_beats.let_go(self)
        sent_at = clock.monotonic()
        heard = self._members.beat(
            self.name, self._me, known=self._ring.epoch, deadline_ms=self._deadline_ms
        )
        if heard.held:
            self._trusted = (sent_at, sent_at + self._lease_s * (1 - MARGIN))
        else:
            self._trusted = NEVER
        if heard.roster is not None:
            self._take(heard.roster)

    def _take(self, roster: Roster) -> None:
        members = {member.name: member for member in roster.members}
        weights = {name: member.weight for name, member in members.items()}
        self._roster = MappingProxyType(members)
        self._ring = Ring.of(weights, epoch=roster.epoch)
