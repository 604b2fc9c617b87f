"""`Membership`: joins a hash ring for the lifetime of this process and tracks its other members."""

import logging
import math
import os
import secrets
import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial

from coordination import registry, runtime
from coordination.exceptions import ConflictError, InvalidArgument
from coordination.kernel.json_values import json_arguments
from coordination.kernel.names import Name, validate_name
from coordination.kernel.reprs import short_repr
from coordination.membership.client.heartbeat_thread import heartbeat_thread
from coordination.membership.client.member_directory import MemberDirectory
from coordination.membership.core.types import Member, MemberSnapshot
from coordination.membership.ring import Ring, check_weight
from coordination.membership.stores.backends import member_store
from coordination.runtime import clock, deadlines

logger = logging.getLogger(__name__)

DATA_BYTES_MAX = 4 * 1024
HEARTBEATS_PER_LEASE = 3
"""The timeout of a heartbeat is at most the lease divided by this number, so that two heartbeats
can fail before the lease expires.
"""
LEASE_MARGIN = 0.02
"""The fraction by which this process shortens its lease when deciding if it is still a member.

The margin allows for clock drift and processing time.
"""
JOIN_RETRY_S = 0.2
"""How often `join` retries while another process holds the name."""
JOIN_GRACE_S = 1.0
"""Extra seconds, beyond the length of one lease, for which `join` keeps retrying while another
process holds the member name.
"""
NO_LEASE = (-math.inf, -math.inf)


@dataclass(slots=True, eq=False)
class _RingWatcher:
    call: Callable[[Ring], None]
    last_ring: Ring | None = None


class Membership:
    """Tracks the live members of one hash ring. Thread-safe; create one per ring and keep it.

    A process that only looks up owners need not `join`.
    """

    def __init__(self, name: Name, using: str | None = None) -> None:
        """Set up the membership without any I/O.

        Args:
            name: the name of the ring: a str, an int, a UUID or a path.
            using: the alias of a Redis or ZooKeeper store. The default comes from ROUTES or
                DEFAULT.

        Raises:
            InvalidName: the name is not valid.
            InvalidArgument: no store has this alias.
            NotSupportedByStore: the store is neither Redis nor ZooKeeper.
        """
        self.name = validate_name(name)
        self.store = registry.route("ring", self.name, using=using)
        self.source = self._member_store = member_store(self.store)
        self.reset_after_fork()
        runtime.register(after_fork=self.reset_after_fork, after_patch=self._replace_mutex)

    def reset_after_fork(self) -> None:
        """Reset the state in a forked child, which is not a member and must read the ring again."""
        self._pid: int | None = None
        """The process that sends this object's heartbeats, or None before its first use."""
        self._replace_mutex()
        self._directory = MemberDirectory()
        self._view = self._directory.add(Ring.of({}), {})
        self._last_read = threading.local()
        self._me: Member | None = None
        self._pending_removals: list[Member] = []
        """Members that have left, but whose removal the store has not confirmed yet."""
        self._lease = NO_LEASE
        """When the last successful heartbeat was sent, and until when its lease can be relied
        on.
        """
        self._watchers: list[_RingWatcher] = []

    def _replace_mutex(self) -> None:
        self._mutex = runtime.mutex()

    def ring(self) -> Ring:
        """Return the last known hash ring. While the store responds, it is at most a second old.

        The first call in a process queries the store, and can raise StoreUnavailable or
        OutcomeUnknown.
        """
        if self._pid != os.getpid():
            self._start()
        ring = self._view.ring
        self._last_read.ring = ring  # The caller may keep only an owner's name for `members()`.
        return ring

    def members(self) -> Mapping[str, Member]:
        """Return the members by name. Caching and errors are as for `ring`.

        `members()[name]` also finds a member that has left, while a ring that has it is in use. To
        test whether a member is live, use `in` or `get()`.
        """
        if self._pid != os.getpid():
            self._start()
        return self._view.members

    def join(
        self, member: Name, *, weight: int = 1, data: Mapping[str, object] | None = None
    ) -> None:
        """Join under this name until `leave` is called or the process exits.

        If another process holds the name, this waits long enough for a dead process's lease to
        expire. Joining again under the same name updates the weight and the data.

        Args:
            member: a name that is unique to this process.
            weight: its share of the keys relative to other members, from 1 to 100.
            data: up to 4 KiB of JSON for other members to read, such as an address.

        Raises:
            InvalidName, InvalidArgument: an argument is invalid, or this object has already joined
                under another name. Nothing was sent.
            ConflictError: another live process holds the name.
            StoreUnavailable, OutcomeUnknown: the process did not join.
        """
        member = validate_name(member, what="member")
        check_weight(weight, member=member)
        try:
            member_data = dict(data or {})
        except TypeError, ValueError:
            raise InvalidArgument(f"data must be a dict, not {short_repr(data)}.") from None
        json_arguments(member_data, what=f"member {member!r}", bytes_max=DATA_BYTES_MAX)
        if self._pid != os.getpid():
            self._start()
        deadline, pause = clock.monotonic() + self._lease_s + JOIN_GRACE_S, threading.Event()
        while not self._exclusively(partial(self._try_join, member, weight, member_data)):
            if clock.monotonic() > deadline:
                raise ConflictError(
                    f"Another process is member {member!r} of ring {self.name!r}. Give each "
                    "process its own member name.",
                    name=self.name,
                    store=self.store,
                )
            pause.wait(JOIN_RETRY_S)

    def leave(self) -> None:
        """Leave the ring, so that the other members take over this member's keys at once.

        Raises StoreUnavailable or OutcomeUnknown if the store does not confirm it. The removal is
        then retried in the background, and this process no longer considers itself a member.
        """
        runtime.check_fork()
        self._exclusively(self._leave)

    def still_member(self) -> bool:
        """Return whether this process can still rely on being a member of the ring. Does no I/O.

        The result becomes False before any other member takes over this member's keys, even if the
        process was paused in the meantime.
        """
        sent_at, until = self._lease
        return (
            self._pid == os.getpid()
            and sent_at > self._member_store.disconnected_at
            and clock.monotonic() < until
        )

    def watch(self, callback: Callable[[Ring], None]) -> None:
        """Register `callback` to be called with the current ring soon, and again after each change.

        The calls continue while this object exists. They run in the process's heartbeat thread, so
        they must return quickly; their exceptions are logged. Raises as `ring` does.
        """
        if self._pid != os.getpid():
            self._start()
        self._watchers.append(_RingWatcher(callback))

    def __repr__(self) -> str:
        return f"<Membership of ring {self.name} at {self.store}>"

    # Called by the heartbeat thread

    def heartbeat(self) -> None:
        """Renew the lease and fetch membership changes. Raises CoordinationError."""
        self._exclusively(self._heartbeat)

    def notify_watchers(self) -> None:
        """Call each `watch()` callback that has not received the current hash ring yet."""
        ring = self._view.ring
        for watcher in list(self._watchers):
            if watcher.last_ring is not ring:
                watcher.last_ring = ring
                try:
                    watcher.call(ring)
                except BaseException:  # SystemExit would end the heartbeats of every ring
                    logger.exception("%r: a watch() callback raised an exception.", self)

    @property
    def _lease_s(self) -> float:
        return self._member_store.lease_ms / 1000

    @property
    def _deadline_ms(self) -> int:
        return min(
            self._member_store.deadline_ms, self._member_store.lease_ms // HEARTBEATS_PER_LEASE
        )

    def _start(self) -> None:
        heartbeat_thread.register(self)
        self.heartbeat()
        self._pid = os.getpid()

    def _exclusively[T](self, call: Callable[[], T]) -> T:
        """Run `call` under the mutex, with one deadline for all its requests and for the wait.

        The heartbeat thread holds the mutex while it waits for the store.
        """
        until = clock.monotonic() + self._member_store.deadline_ms / 1000 + deadlines.CLEANUP_S
        with self._mutex:
            return deadlines.run(call, until=until)

    def _try_join(self, name: str, weight: int, data: Mapping[str, object]) -> bool:
        previous = self._me
        if previous is not None and previous.name != name:
            raise InvalidArgument(
                f"This process is already member {previous.name!r} of ring {self.name!r}. Call "
                "leave() first.",
                name=self.name,
            )
        id_ = secrets.token_hex(8) if previous is None else previous.id
        self._me = Member(name=name, weight=weight, data=data, id=id_)
        try:
            heartbeat_thread.pin(self)
            self._heartbeat()
        except BaseException:
            if previous is None:
                self._stop_being_member()
            self._me = previous
            raise
        if self._lease is NO_LEASE:
            self._me = previous
            return False
        return True

    def _leave(self) -> None:
        self._stop_being_member()
        self._heartbeat()

    def _stop_being_member(self) -> None:
        """Drop the lease, and have the next heartbeat remove the member from the store."""
        member, self._me, self._lease = self._me, None, NO_LEASE
        if member is not None:
            self._pending_removals.append(member)

    def _heartbeat(self) -> None:
        while self._pending_removals:
            self._member_store.leave(
                self.name, self._pending_removals[0], deadline_ms=self._deadline_ms
            )
            del self._pending_removals[0]
        if self._me is None:
            heartbeat_thread.unpin(self)
        sent_at = clock.monotonic()
        reply = self._member_store.heartbeat(
            self.name, self._me, known_epoch=self._view.ring.epoch, deadline_ms=self._deadline_ms
        )
        if reply.is_member:
            self._lease = (sent_at, sent_at + self._lease_s * (1 - LEASE_MARGIN))
        else:
            self._lease = NO_LEASE
        if reply.snapshot is not None:
            self._apply_snapshot(reply.snapshot)

    def _apply_snapshot(self, snapshot: MemberSnapshot) -> None:
        members = {member.name: member for member in snapshot.members}
        weights = {name: member.weight for name, member in members.items()}
        self._view = self._directory.add(Ring.of(weights, epoch=snapshot.epoch), members)
