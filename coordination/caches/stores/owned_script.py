"""The changes of values by the owners of their keys, who are asked to let go where others are."""

import time
from collections.abc import Callable, Iterable, Sequence
from itertools import zip_longest
from typing import Any

from coordination import clock, runtime
from coordination.caches.owning import Line, Ownership
from coordination.caches.stores.redis import Changing, source
from coordination.connections.redis import Argument, RedisStore, Script
from coordination.exceptions import CoordinationError, StoreUnavailable
from coordination.failpoints import hit
from coordination.pauses import pause_ms

PAUSE_MS, PAUSE_MS_MAX = 1, 20
"""Between two questions whether an owner has let go."""
KEEP_MS = 600_000
"""A key that is neither written nor asked for in so long is nobody's."""
DRIFT = 0.99
"""What a process counts on of such a time: its clock may run slower than the store's."""
NOBODY = "-"
ASK, MEEK, MUST = "ask", "meek", "must"

Call = tuple[Sequence[Argument], Sequence[Argument]]
Heir = Callable[[bytes], str | None]
"""The node that is to own a key that nobody owns; None leaves it to nobody."""


class Patience:
    """How long others may take to let go of what they own."""

    def __init__(self, deadline_ms: int) -> None:
        self._until = clock.monotonic() + deadline_ms / 1000
        self._pauses = 0

    def pause(self) -> bool:
        """Wait a little; False when that has been enough."""
        self._pauses += 1
        wait_ms = pause_ms(self._pauses, base_ms=PAUSE_MS, cap_ms=PAUSE_MS_MAX)
        time.sleep(wait_ms / 1000)
        return clock.monotonic() < self._until


class OwnedScript(Changing):
    """The script of one verb, as this node calls it: see owned.lua."""

    def __init__(
        self,
        store: RedisStore,
        verb: str,
        prefix: str,
        ownership: Ownership,
        *,
        heir: Heir,
        manner: str = ASK,
        number_at: int = 0,
    ) -> None:
        """Nothing is sent.

        Args:
            store: the Redis.
            verb: the change.
            prefix: what the keys of the cache begin with.
            ownership: what this node owns.
            heir: who owns a key after a call, if nobody did before.
            manner: see owned.lua.
            number_at: which word of a reply is the number of the version.
        """
        super().__init__(store, source("owned").replace("--#change\n", source(verb)))
        self._ownership = ownership
        self._heir = heir
        self._manner = manner
        self._number_at = number_at
        self._is_change = verb != "fetch"
        self._values = len(f"{prefix}value:")
        self._owners = f"{prefix}owner:".encode()
        self._nodes = f"{prefix}node:"

    def many(self, calls: Sequence[Call], *, deadline_ms: int | None = None) -> list[Any]:
        """See `Script.many`. An error stands also in the place of each that an owner refused."""
        replies: dict[int, Any] = {}
        left = dict(enumerate(calls))
        patience: Patience | None = None
        while True:
            try:
                answers = self._ask(left.values(), deadline_ms)
            except CoordinationError as error:
                if not replies:
                    raise
                return [replies.get(index, error) for index in range(len(calls))]
            owner = b""
            for index, (state, reply) in zip(list(left), answers, strict=True):
                if state == b"busy":
                    owner = reply
                elif state != b"lost":
                    replies[index] = reply
                    del left[index]
            if not left:
                return [replies[index] for index in range(len(calls))]
            patience = patience or Patience(deadline_ms or self._store.deadline_ms)
            if owner and not patience.pause():
                refusal = kept(owner, store=self._store, deadline_ms=deadline_ms)
                return [replies.get(index, refusal) for index in range(len(calls))]

    def _ask(self, calls: Iterable[Call], deadline_ms: int | None) -> list[tuple[bytes, Any]]:
        """Send the calls once; of each the state, as owned.lua declares it, and the reply."""
        runtime.check_fork()
        owned, node, is_change = self._ownership, self._ownership.node, self._is_change
        asked_at = clock.monotonic()
        is_node = asked_at < owned.until
        if not is_node and not owned.is_drained:
            owned.seek()
        lines: list[tuple[bytes, Line]] = []
        asked: list[Call] = []
        for call in calls:
            key = self._key(call)
            line = owned.begin(key, is_change=is_change, now=asked_at)
            lines.append((key, line))
            heir = "" if line.is_owned else (is_node and self._heir(key)) or NOBODY
            asked.append(self._asked(call, key, (node, line.epoch, heir, self._manner)))
        hit("cache.owner.asks")
        answers: list[Any] = []
        try:
            answers = super().many(asked, deadline_ms=deadline_ms)
        finally:
            for (key, line), answer in zip_longest(lines, answers):
                self._take_note(key, line, answer, asked_at + KEEP_MS / 1000 * DRIFT)
        return [
            (b"", answer) if isinstance(answer, CoordinationError) else tuple(answer)
            for answer in answers
        ]

    def once(self, call: Call, *, node: str, epoch: int, heir: str, manner: str) -> Any:
        """Send a call as anybody, see owned.lua, and return the state and the reply."""
        keys, arguments = self._asked(call, self._key(call), (node, epoch, heir, manner))
        return Script.__call__(self, keys, arguments)

    def _key(self, call: Call) -> bytes:
        name = call[0][0]
        assert isinstance(name, bytes)
        return name[self._values :]

    def _asked(self, call: Call, key: bytes, about: tuple[Argument, ...]) -> Call:
        keys, arguments = call
        return (*keys, self._owners + key), (*arguments, *about, KEEP_MS, self._nodes, key)

    def _take_note(self, key: bytes, line: Line, answer: Any, until: float) -> None:
        if not isinstance(answer, list) or answer[0] == b"lost":
            # It may still be done: under an ownership that is over it will be refused.
            self._ownership.forget(key, line.epoch)
            return
        state, reply = answer
        self._ownership.end(
            key,
            line,
            is_change=self._is_change,
            number=None if state == b"busy" else self._number(reply),
            until=until if state == b"owned" else None,
        )

    def _number(self, reply: Any) -> int | None:
        """The version that a reply of a change tells of, if it changed anything."""
        head = reply[0] if isinstance(reply, list) else reply
        return int(head[:64].split(None, 2)[self._number_at]) if head else None


def kept(owner: bytes, *, store: RedisStore, deadline_ms: int | None) -> StoreUnavailable:
    """The error of a key whose owner does not let go."""
    return StoreUnavailable(
        f"Store {store.alias!r}: node {owner.decode()!r} owns the key, and did not let go within "
        f"{deadline_ms or store.deadline_ms} ms.",
        store=store.alias,
    )
