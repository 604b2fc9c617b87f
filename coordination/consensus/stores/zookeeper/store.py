"""Write-once registers in one ZooKeeper ensemble.

Each register is a persistent znode, and the first client to create the znode sets its value.

    <root>/concord/registers                     the oldest retention period still kept (the floor)
    <root>/concord/registers/<period>/<n>/<key>  a register's value

A create whose reply was lost is retried. The retry either creates the node or finds it. In both
cases the node holds the register's value, so it does not matter which client created it.
"""

import time
from collections.abc import Mapping, Sequence
from typing import Any

from coordination.connections.zookeeper.errors import ReplyLost, ZooKeeperRefused
from coordination.connections.zookeeper.requests import (
    CheckVersion,
    Create,
    GetData,
    Multi,
    SetData,
    Sync,
)
from coordination.connections.zookeeper.store import ZooKeeperStore
from coordination.consensus.core.results import RegisterResult, result_of
from coordination.consensus.core.types import Register, forgotten_error, validate_value
from coordination.consensus.stores.zookeeper.acceptor_identity import DeadlineSender
from coordination.consensus.stores.zookeeper.register_tree import (
    RegisterTree,
    SendRequests,
    make_parents,
)
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable
from coordination.runtime import clock

RETRY_DELAY_S = 0.02


class ZooKeeperRegisters:
    """A ZooKeeper ensemble that implements the `RegisterStore` protocol."""

    def __init__(self, store: ZooKeeperStore) -> None:
        self.alias = store.alias
        self.deadline_ms: int = store.deadline_ms
        self._store = store
        self._top = f"{store.root}/concord/registers"
        self._tree = RegisterTree(self._top)
        self._floor: tuple[int, int] | None = None
        """The oldest retention period still kept, and the version of the node that stores it."""

    def decide(self, register: Register, value: str, *, deadline_ms: int | None = None) -> str:
        proposed_value = validate_value(value, register=register)
        chosen = _ZooKeeperRegisterCall(self, register, deadline_ms).run(proposed_value)
        assert chosen is not None
        return chosen

    def read(self, register: Register, *, deadline_ms: int | None = None) -> str | None:
        return _ZooKeeperRegisterCall(self, register, deadline_ms).run(None)

    def decide_many(
        self, proposals: Mapping[Register, str | None], *, deadline_ms: int | None = None
    ) -> dict[Register, RegisterResult]:
        """Handle the registers one at a time, under one shared deadline."""
        for register, proposed_value in proposals.items():
            if proposed_value is not None:
                validate_value(proposed_value, register=register)
        limit_ms = self.deadline_ms if deadline_ms is None else deadline_ms
        until = clock.monotonic() + limit_ms / 1000

        def decide_one(register: Register, proposed_value: str | None) -> RegisterResult:
            left_ms = max(1, int((until - clock.monotonic()) * 1000))
            return result_of(
                register, _ZooKeeperRegisterCall(self, register, left_ms).run, proposed_value
            )

        return {
            register: decide_one(register, proposed_value)
            for register, proposed_value in proposals.items()
        }

    def peek_many(
        self, registers: Sequence[Register], *, deadline_ms: int | None = None
    ) -> dict[Register, RegisterResult]:
        """Do an ordinary read, because this store never has a partly written value."""
        return self.decide_many(dict.fromkeys(registers), deadline_ms=deadline_ms)

    def forget_before(self, period: int, *, deadline_ms: int | None = None) -> None:
        limit = self.deadline_ms if deadline_ms is None else deadline_ms

        def send(*requests: Any) -> list[Any]:
            return self._store.execute(*requests, deadline_ms=limit)

        send_before_deadline = DeadlineSender(self._store, limit)
        while True:
            self._floor = None
            floor, version = self.floor(send_before_deadline)
            if floor >= period:
                break
            (done,) = send_before_deadline(
                Multi((SetData(self._top, str(period).encode(), version),))
            )
            self._floor = None
            if not isinstance(done, ZooKeeperRefused):
                break
        try:
            for old in self._tree.periods(send):
                if old < period:
                    self._tree.remove(old, send)
        except CoordinationError as error:
            if floor >= period or error.applied is not False:
                raise
            raise OutcomeUnknown(
                f"The registers before period {period} are forgotten, but not all of their nodes "
                f"were deleted. Repeat the call: {error}",
                store=self._store.alias,
                reason=error.reason,
            ) from error

    def floor(self, send: SendRequests) -> tuple[int, int]:
        """Return the lowest period number that is still kept, and its ZooKeeper node's version.

        Write-once registers are grouped into numbered time periods, which are deleted oldest first.
        The node that stores this number is created if it is missing.
        """
        if (cached := self._floor) is not None:
            return cached
        while True:
            _, response = send(Sync(self._top), GetData(self._top))
            if not isinstance(response, ZooKeeperRefused):
                data, stat = response
                self._floor = (int(data or b"0"), stat.version)
                return self._floor
            make_parents(f"{self._top}/0", send)


class _ZooKeeperRegisterCall:
    """One read or write of a write-once register in ZooKeeper, with a deadline."""

    def __init__(
        self, registers: ZooKeeperRegisters, register: Register, deadline_ms: int | None
    ) -> None:
        limit_ms = registers.deadline_ms if deadline_ms is None else deadline_ms
        self._until = registers._store.deadline(limit_ms)
        self._registers = registers
        self._register = register
        self._path = registers._tree.path(register)

    def run(self, proposed_value: str | None) -> str | None:
        """Return the register's value, after writing `proposed_value` if the register is empty."""
        unknown: OutcomeUnknown | None = None
        while True:
            try:
                return self._attempt(proposed_value)
            except OutcomeUnknown as error:
                unknown = error
            except ReplyLost as error:
                if self._left_ms() <= 0:
                    raise unknown or error from error
            except StoreUnavailable as error:
                # This attempt was not applied, but an earlier one may have been.
                if unknown is None:
                    raise
                if self._left_ms() <= 0:
                    raise unknown from error
            if unknown is not None and self._left_ms() <= 0:
                raise unknown
            time.sleep(RETRY_DELAY_S)

    def _attempt(self, proposed_value: str | None) -> str | None:
        registers = self._registers
        while True:
            floor, version = registers.floor(self._send)
            if self._register.period < floor:
                raise forgotten_error(floor, self._register, store=registers.alias)
            check = CheckVersion(registers._top, version)
            if proposed_value is not None:
                create = Create(path=self._path, data=proposed_value.encode())
                (created,) = self._send(Multi((check, create)))
                if not isinstance(created, ZooKeeperRefused):
                    return proposed_value
                if created.error_code == "NoNode" and created.index == 1:
                    make_parents(self._path, self._send)
                    continue
            # The version check orders the read after all earlier writes. A plain read could be
            # stale.
            checked, response = self._send(Multi((check,)), GetData(self._path))
            if isinstance(checked, ZooKeeperRefused):
                registers._floor = None
                continue
            if not isinstance(response, ZooKeeperRefused):
                value: str = response[0].decode()
                return value
            if proposed_value is None:
                return None

    def _send(self, *requests: Any) -> list[Any]:
        return self._registers._store.execute_until(self._until, *requests)

    def _left_ms(self) -> int:
        return int((self._until - clock.monotonic()) * 1000)
