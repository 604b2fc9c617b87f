"""Finds the keys in a command, and maps them to a Redis Cluster's hash slots and servers.

See https://redis.io/docs/latest/operate/oss_and_stack/reference/cluster-spec/
"""

from binascii import crc_hqx
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

SLOTS = 16_384
_SCRIPTS = frozenset({"EVAL", "EVALSHA"})
_KEYLESS = frozenset(
    {
        "ACL",
        "AUTH",
        "CLIENT",
        "CLUSTER",
        "COMMAND",
        "CONFIG",
        "DBSIZE",
        "ECHO",
        "INFO",
        "LASTSAVE",
        "PING",
        "PUBSUB",
        "REPLICAOF",
        "ROLE",
        "SCAN",
        "SCRIPT",
        "SELECT",
        "TIME",
        "WAIT",
    }
)
_KEY_POSITIONS = {
    **dict.fromkeys(("DEL", "EXISTS", "MGET", "SUBSCRIBE", "UNLINK"), slice(1, None)),
    "BLPOP": slice(1, -1),
    "XINFO": slice(2, 3),
}
"""The commands whose keys are not just their first argument."""


class NodeAddress(NamedTuple):
    """The host and port of a cluster node."""

    host: str
    port: int


@dataclass(frozen=True, slots=True)
class SlotMap:
    """The assignment of slots to servers, as one server reported it."""

    owners: tuple[NodeAddress | None, ...]
    """The primary server of each Redis Cluster hash slot, by slot number. None if it has none."""
    primaries: tuple[NodeAddress, ...]
    replicas: tuple[NodeAddress, ...]

    @classmethod
    def read(cls, reply: Sequence[Any], *, default_host: str) -> SlotMap:
        """Parse `CLUSTER SLOTS`, using `default_host` for a server that has no host name."""
        owners: list[NodeAddress | None] = [None] * SLOTS
        primaries: dict[NodeAddress, None] = {}
        replicas: dict[NodeAddress, None] = {}
        for first, last, *servers in reply:
            primary, *others = (
                NodeAddress(host.decode() if host else default_host, port)
                for host, port, *_ in servers
            )
            owners[first : last + 1] = [primary] * (last + 1 - first)
            primaries[primary] = None
            replicas.update(dict.fromkeys(others))
        return cls(tuple(owners), tuple(primaries), tuple(replicas))


def redirection(message: str, *, default_host: str) -> NodeAddress:
    """Return the node address in a Redis Cluster redirect, such as `MOVED 3999 127.0.0.1:6381`.

    ASK redirects have the same form. If the redirect omits the host, `default_host` is used.
    """
    host, _, port = message.split(" ")[2].rpartition(":")
    return NodeAddress(host or default_host, int(port))


def slot_of(command: Sequence[Any]) -> int | None:
    """Return the Redis Cluster hash slot of a command's key, or None if any server can run it."""
    key = key_of(command)
    return None if key is None else slot_of_key(key)


def key_of(command: Sequence[Any]) -> Any | None:
    """Return the first key of a command, or None.

    A Pub/Sub channel counts as a key, so that its publishers and subscribers are routed to the same
    cluster server.
    """
    keys = command[_key_positions(command)]
    return keys[0] if keys else None


def with_prefix(prefix: str, command: Sequence[Any]) -> tuple[Any, ...]:
    """Return the command with `prefix` before each key, channel or SCAN pattern.

    Keys are found by position, so a value is never changed. A hash tag keeps its slot.
    """
    parts = list(command)
    if parts[0] == "SCAN":
        pattern = parts.index("MATCH") + 1
        keys = slice(pattern, pattern + 1)
    else:
        keys = _key_positions(parts)
    raw = prefix.encode()
    parts[keys] = [raw + key if isinstance(key, bytes) else f"{prefix}{key}" for key in parts[keys]]
    return tuple(parts)


def _key_positions(command: Sequence[Any]) -> slice:
    name = command[0]
    if name in _SCRIPTS:
        return slice(3, 3 + int(command[2]))
    if name == "XREAD":
        first = command.index("STREAMS") + 1
        return slice(first, (first + len(command)) // 2)
    return slice(0) if name in _KEYLESS else _KEY_POSITIONS.get(name, slice(1, 2))


def slot_of_key(key: Any) -> int:
    """Return the slot of a key, or of its hash tag if it has one."""
    data = key if isinstance(key, bytes) else str(key).encode()
    return crc_hqx(hash_tag_of(data) or data, 0) % SLOTS


def hash_tag_of(key: bytes) -> bytes:
    """Return the text in a key's first braces, which alone decides its slot. Empty without one."""
    tag, closed, _ = key.partition(b"{")[2].partition(b"}")
    return tag if closed else b""


def leaders_of(slots: Sequence[int | None]) -> list[int]:
    """Decide which command's key selects the cluster server for each command of a batch.

    `slots` holds each command's hash slot, or None if it has no key. Return one index into the
    batch for each command. A command with a key gets its own index. A command without a key goes to
    the same server as the previous command or, at the start of the batch, as the first command that
    has a key. So `WAIT` reaches the server that was written to, and a leading `TIME` reads the
    clock of the first key's server.
    """
    leader = next((index for index, slot in enumerate(slots) if slot is not None), 0)
    leaders = []
    for index, slot in enumerate(slots):
        leader = leader if slot is None else index
        leaders.append(leader)
    return leaders
