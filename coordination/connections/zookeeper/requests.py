"""The requests that Concord sends to ZooKeeper, and their wire encoding.

Concord uses container nodes, which the server removes once they are empty. kazoo can neither create
them nor decode the reply when a transaction creates one, so this module encodes and decodes
transactions (`Multi`) itself.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol

from kazoo.exceptions import EXCEPTIONS, NoAuthError, RolledBackError, SystemZookeeperError
from kazoo.protocol import serialization as wire
from kazoo.security import ACL

from coordination.connections.zookeeper.errors import CONNECTION_ERRORS, translate_error

_EPHEMERAL, _SEQUENCE, _CONTAINER = 1, 2, 4
_CREATE, _DELETE, _SET, _CHECK, _CREATE_2, _CREATE_CONTAINER, _ERROR = 1, 2, 5, 13, 15, 19, -1
_ANY_VERSION = -1


class WatchEvent(Protocol):
    """The event that a watch receives."""

    @property
    def path(self) -> str | None:
        """The node's path, or None if the connection was lost."""

    @property
    def type(self) -> str:
        """What happened: "CHANGED", "DELETED", "CHILD", or "NONE" if the connection was lost."""


WatchCallback = Callable[[WatchEvent], None]
"""A ZooKeeper watch callback, called once when the node changes or the connection is lost.

It runs in kazoo's connection thread, so it must not block. Callbacks that compare equal are
registered only once for each node, so repeated reads do not leak watches.
"""


class Stat(NamedTuple):
    """A node's metadata. Times are milliseconds on the leader's clock."""

    czxid: int
    mzxid: int
    ctime_ms: int
    mtime_ms: int
    version: int
    """Counts the node's writes in 32 bits, so it can be negative. Compare it only for equality."""
    cversion: int
    aversion: int
    owner: int
    """The id of the session that owns an ephemeral node."""
    length: int
    children: int
    pzxid: int
    """The ZooKeeper transaction id (zxid) of the last change to the node's children."""


@dataclass(frozen=True, slots=True)
class GetData:
    """Read a node's data and Stat. The watch fires when the node changes or is deleted."""

    path: str
    watch: WatchCallback | None = None


@dataclass(frozen=True, slots=True)
class GetChildren:
    """A request for a node's children and Stat (metadata).

    The watch fires when the children change or the node is deleted. An ephemeral node has no
    children, so its watch fires only on deletion.
    """

    path: str
    watch: WatchCallback | None = None


@dataclass(frozen=True, slots=True)
class Exists:
    """Check whether a node exists, even one that the client may not read."""

    path: str


@dataclass(frozen=True, slots=True)
class Sync:
    """A request that makes a ZooKeeper server catch up with its leader before the next read."""

    path: str


@dataclass(frozen=True, slots=True)
class SetAcl:
    """Replace a node's ACL with the one that the store gives to new nodes."""

    path: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Create:
    """An operation in a ZooKeeper transaction (`Multi`) that creates a node.

    Its result is the new node's path or, for a container node, its Stat.
    """

    path: str
    data: bytes = b""
    ephemeral: bool = False
    sequence: bool = False
    """Whether the server appends the parent's next sequence number to the path."""
    container: bool = False
    """Whether the server removes the node some time after its last child is deleted."""


@dataclass(frozen=True, slots=True)
class Delete:
    """A `Multi` operation that deletes a node if it has the given version, or any if None."""

    path: str
    version: int | None = None


@dataclass(frozen=True, slots=True)
class SetData:
    """A `Multi` operation that writes a node if it has the given version, or any if None.

    Its result is the new Stat.
    """

    path: str
    data: bytes
    version: int | None = None


@dataclass(frozen=True, slots=True)
class CheckVersion:
    """A `Multi` operation that fails the transaction unless the node has the given version."""

    path: str
    version: int


Step = Create | Delete | SetData | CheckVersion


@dataclass(frozen=True, slots=True)
class Multi:
    """A ZooKeeper transaction: operations that are applied atomically. The reply lists their
    results.
    """

    steps: Sequence[Step]


Request = GetData | GetChildren | Exists | Sync | SetAcl | Multi


class _MultiRequest:
    """A `Multi` in the form that kazoo's connection serializes and deserializes."""

    type = wire.Transaction.type

    def __init__(self, steps: Sequence[Step], acl: Sequence[ACL]) -> None:
        self._steps, self._acl = steps, acl

    def serialize(self) -> bytearray:
        out = bytearray()
        for step in self._steps:
            code, body = _encode_step(step, self._acl)
            out += wire.MultiHeader(code, False, -1).serialize() + body.serialize()
            if _needs_check(step):
                out += wire.MultiHeader(_CHECK, False, -1).serialize()
                out += wire.CheckVersion(step.path, _ANY_VERSION + 1).serialize()
        out += wire.MultiHeader(-1, True, -1).serialize()
        return out

    @classmethod
    def deserialize(cls, data: bytes, offset: int) -> list[Any]:
        results: list[Any] = []
        while True:
            header, offset = wire.MultiHeader.deserialize(data, offset)
            if header.done:
                return results
            result, offset = _decode_result(header.type, data, offset)
            results.append(result)


def _needs_check(step: Step) -> bool:
    """Return whether `step` expects version -1, which the server would take for any version.

    A node reaches that version after 2^32 - 1 writes. Such a write is followed by a check that it
    produced version 0. `Delete` and `CheckVersion` only guard nodes that are rarely written.
    """
    return isinstance(step, SetData) and step.version == _ANY_VERSION


def _without_checks(steps: Sequence[Step], raw: list[Any]) -> list[Any]:
    """Merge the result of each check that `_needs_check` added into the result of its write."""
    for index, step in enumerate(steps):
        if _needs_check(step):
            checked = raw.pop(index + 1)
            if isinstance(raw[index], RolledBackError):
                raw[index] = checked
    return raw


def _wire_version(version: int | None) -> int:
    return _ANY_VERSION if version is None else version


def _encode_step(step: Step, acl: Sequence[ACL]) -> tuple[int, Any]:
    match step:
        case Create():
            flags = (
                (_EPHEMERAL if step.ephemeral else 0)
                | (_SEQUENCE if step.sequence else 0)
                | (_CONTAINER if step.container else 0)
            )
            code = _CREATE_CONTAINER if step.container else _CREATE
            return code, wire.Create(step.path, step.data, acl, flags)
        case Delete():
            return _DELETE, wire.Delete(step.path, _wire_version(step.version))
        case SetData():
            return _SET, wire.SetData(step.path, step.data, _wire_version(step.version))
        case CheckVersion():
            return _CHECK, wire.CheckVersion(step.path, step.version)


def _decode_result(code: int, data: bytes, offset: int) -> tuple[Any, int]:
    result: Any = True
    if code in (_CREATE, _CREATE_2, _CREATE_CONTAINER):
        result, offset = wire.read_string(data, offset)
    if code in (_SET, _CREATE_2, _CREATE_CONTAINER):
        result = Stat._make(wire.stat_struct.unpack_from(data, offset))
        offset += wire.stat_struct.size
    if code == _ERROR:
        (error,) = wire.int_struct.unpack_from(data, offset)
        result = EXCEPTIONS.get(error, SystemZookeeperError)()
        offset += wire.int_struct.size
    return result, offset


def encode_request(request: Request, acl: Sequence[ACL]) -> Any:
    """Return the kazoo object for a request. New nodes get the ACL `acl`."""
    match request:
        case GetData():
            return wire.GetData(request.path, request.watch)
        case GetChildren():
            return wire.GetChildren2(request.path, request.watch)
        case Exists():
            return wire.Exists(request.path, None)
        case Sync():
            return wire.Sync(request.path)
        case SetAcl():
            return wire.SetACL(request.path, acl, _ANY_VERSION)
        case Multi():
            return _MultiRequest(request.steps, acl)


def decode_reply(request: Request, raw: Any, *, store: str) -> Any:
    """Convert kazoo's raw reply to the result of `request`.

    The result is `(data, Stat)` for GetData, `(child names, Stat)` for GetChildren, a bool for
    Exists, and the operations' results for Multi. An error reply, even to one operation of a Multi,
    is translated and returned, not raised. Raises one of CONNECTION_ERRORS if a Multi failed
    because its session ended.
    """
    if isinstance(request, Multi):
        return _multi_reply(request.steps, raw, store=store)
    if isinstance(request, Exists) and isinstance(raw, NoAuthError):
        return True  # only a node that exists has an ACL
    if isinstance(raw, Exception):
        return translate_error(raw, store=store, path=request.path)
    if isinstance(request, GetData | GetChildren):
        return raw[0], Stat._make(raw[1])
    return raw is not None if isinstance(request, Exists) else raw


def _multi_reply(steps: Sequence[Step], raw: Any, *, store: str) -> Any:
    if isinstance(raw, Exception):
        return translate_error(raw, store=store, path=steps[0].path)
    if len(raw) > len(steps):
        raw = _without_checks(steps, list(raw))
    failed = [index for index, result in enumerate(raw) if isinstance(result, Exception)]
    if not failed:
        return raw
    # The steps before the failed one report RolledBack, and those after it RuntimeInconsistency.
    index = next((at for at in failed if not isinstance(raw[at], RolledBackError)), failed[0])
    if isinstance(raw[index], CONNECTION_ERRORS):
        raise raw[index]
    return translate_error(raw[index], store=store, path=steps[index].path, index=index)


def create_missing(paths: Sequence[str], execute: Callable[..., list[Any]]) -> None:
    """Create each node in `paths` that does not exist yet. `paths` must list parents first.

    Existence is checked first because ZooKeeper checks the parent's ACL before it looks for the
    node. If the project may write only below its own root, an attempt to create an existing
    ancestor would be denied.
    """
    existing = execute(*map(Exists, paths))
    missing = [path for path, exists in zip(paths, existing, strict=True) if not exists]
    if missing:
        execute(*(Multi((Create(path=path),)) for path in missing))


def with_ancestors(path: str) -> list[str]:
    """Return the paths from the topmost ancestor down to `path` itself."""
    parts = path.split("/")[1:]
    return ["/" + "/".join(parts[: depth + 1]) for depth in range(len(parts))]


NO_VERSION = -2
"""A version that no node has."""


def trial_create(parent: str) -> Multi:
    """Return a transaction that tries to create and delete a child node, and always rolls back."""
    path = f"{parent}/concord-doctor"
    return Multi((Create(path=path), Delete(path), CheckVersion(path, NO_VERSION)))
