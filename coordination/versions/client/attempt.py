"""One optimistic attempt: read a value, run the caller's code, and write if it is unchanged."""

import json
import secrets
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from enum import Enum, auto
from functools import cached_property
from types import TracebackType
from typing import Any, Self

from coordination.exceptions import ConflictError, InvalidArgument
from coordination.kernel.json_values import json_value
from coordination.security.encryption import decrypt_json, encrypt_json_text
from coordination.versions.core.types import (
    VALUE_BYTES_MAX,
    AttemptConflict,
    VersionSnapshot,
    optimistic_context,
)
from coordination.versions.stores.protocol import VersionStore

_enclosing: ContextVar[frozenset[tuple[str, str]]] = ContextVar(
    "concord_attempts", default=frozenset()
)
"""The (store alias, name) of each `optimistic()` attempt that encloses the running code. Used to
reject nested attempts on the same value.
"""


class Stage(Enum):
    """The state of one attempt in an `optimistic()` loop."""

    NEW = auto()
    OPEN = auto()
    SUCCEEDED = auto()
    CONFLICTED = auto()
    FAILED = auto()


class Attempt:
    """One try of an `optimistic()` loop.

    In `with attempt as a`, read `a.value` and call `a.set()`.
    """

    def __init__(self, store: VersionStore, name: str, *, number: int, last: bool) -> None:
        self.name = name
        self.number = number
        """The attempt's number, from 1."""
        self.stage = Stage.NEW
        self._store = store
        self._last = last
        self._snapshot: VersionSnapshot | None = None
        self._next: str | None = None
        self._block: AbstractContextManager[None] | None = None

    @property
    def value(self) -> Any:
        """The value that was read, or None if it was never written. `set` does not change it.

        Raises DecryptionFailed if the encryption key is missing or the encrypted value is damaged.
        """
        self._require_open("value")
        return self._value

    @cached_property
    def _value(self) -> Any:
        # Decrypt on first use, so that an attempt that only writes can replace a damaged value.
        assert self._snapshot is not None
        return decrypt_json(json.loads(self._snapshot.value), optimistic_context(self.name))

    @property
    def version(self) -> int:
        """The version that was read, which is the number of writes so far."""
        self._require_open("version")
        assert self._snapshot is not None
        return self._snapshot.version

    @property
    def succeeded(self) -> bool:
        """Whether the attempt has finished without a conflict or an error."""
        return self.stage is Stage.SUCCEEDED

    def set(self, value: Any) -> None:
        """Write this JSON value when the attempt ends. If called twice, the last value is used.

        Raises InvalidArgument if the value is not JSON-serialisable or is larger than 256 KiB.
        """
        self._require_open("set()")
        what = f"the value of optimistic {self.name!r}"
        text = json_value(value, what=what, bytes_max=VALUE_BYTES_MAX)
        self._next = encrypt_json_text(text, optimistic_context(self.name))

    def expire(self) -> None:
        """Mark an unused attempt as failed, because its `optimistic()` loop has moved past it.

        A later `with attempt` is then rejected.
        """
        if self.stage is Stage.NEW:
            self.stage = Stage.FAILED

    def __enter__(self) -> Self:
        if self.stage is not Stage.NEW:
            raise InvalidArgument(
                f"This attempt of optimistic({self.name!r}) has already been used. Each "
                "iteration of the loop provides a new one.",
                name=self.name,
            )
        self._block = self._read_and_run()
        self._block.__enter__()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> bool:
        assert self._block is not None
        try:
            swallowed = self._block.__exit__(kind, error, trace)
        except AttemptConflict as conflict:
            self.stage = Stage.CONFLICTED
            if self._last:
                raise self._error(conflict) from conflict.__cause__
            return True
        self.stage = Stage.SUCCEEDED if error is None else Stage.FAILED
        return bool(swallowed)

    @contextmanager
    def _read_and_run(self) -> Iterator[None]:
        key = (self._store.alias, self.name)
        outer = _enclosing.get()
        if key in outer:
            raise InvalidArgument(
                f"Attempts of optimistic({self.name!r}) cannot be nested, because the outer one "
                "would always conflict. Use the outer attempt.",
                name=self.name,
            )
        reset = _enclosing.set(outer | {key})
        self.stage = Stage.OPEN
        try:
            with self._store.block():
                self._last = self._last or not self._store.may_see_newer()
                self._snapshot = self._store.read(self.name)
                yield from self._run_and_commit()
        except BaseException:
            self.stage = Stage.FAILED
            raise
        finally:
            _enclosing.reset(reset)

    def _run_and_commit(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            if self._store.is_conflict(error):
                raise AttemptConflict from error
            raise
        assert self._snapshot is not None
        if self._next is None:
            unchanged = self._store.is_unchanged(self.name, self._snapshot)
        else:
            call = secrets.token_hex(12)
            unchanged = self._store.write(self.name, self._snapshot, self._next, call=call)
        if not unchanged:
            raise AttemptConflict

    def _require_open(self, what: str) -> None:
        if self.stage is not Stage.OPEN:
            raise InvalidArgument(
                f"{what} of an attempt of optimistic({self.name!r}) is only available inside "
                "`with attempt as a:`.",
                name=self.name,
            )

    def _error(self, conflict: AttemptConflict) -> ConflictError:
        reason = (
            "another writer changed it" if conflict.__cause__ is None else str(conflict.__cause__)
        )
        times = "1 attempt" if self.number == 1 else f"{self.number} attempts"
        return ConflictError(
            f"The optimistic update of {self.name!r} conflicted with another writer in {times}; "
            "nothing was written. Try again, or increase retries=.",
            name=self.name,
            store=self._store.alias,
            reason=reason,
        )

    def __repr__(self) -> str:
        return f"<Attempt {self.number} on {self.name}: {self.stage.name.lower()}>"
