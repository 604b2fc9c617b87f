"""The names under which a block prepares, if one of its own databases decides.

A name is all that is visible of an undecided commit, so it says where the decision is:

    cd:<gid>:<seq>:<decider's identity>:<limit in ms>:<flags>:<tags of the aliases>:<label>
"""

import hashlib
import re
from dataclasses import dataclass
from functools import lru_cache

from coordination.kernel.transaction_ids import GID_PATTERN

PREFIX = "cd:"
LENGTH_MAX = 199
TAGS_LENGTH_MAX = 80
MESSAGES_MARK = 1
BLOCK_MARK = 4
"""A block's branch under the coordinator has a `cc:` name, which says nothing of the block. It
holds the advisory locks `hashtextextended(name, mark)` instead."""

_PLAIN_ALIAS = re.compile(r"[\w-]{1,20}", re.ASCII)
_HASHED_ALIAS = re.compile(r"\w{0,9}\.[0-9a-f]{10}", re.ASCII)
_UNSAFE = re.compile(r"[^\w. <>:-]", re.ASCII)
_NAME = re.compile(
    rf"cd:({GID_PATTERN.pattern}):(\d+):([0-9a-f]+):(\d+):(m?r?):([\w,.-]+):([\w. <>:-]*)", re.ASCII
)


@dataclass(frozen=True, slots=True, kw_only=True)
class BranchName:
    """The name of one prepared branch. Its text needs no escaping in an SQL literal."""

    gid: str
    seq: int
    decider_identity: str
    limit_ms: int
    has_messages: bool
    has_readers: bool
    """Whether a lock of the block may end before its commit, as in a database that it only read."""
    tags: tuple[str, ...]
    """The written databases in the order of their `seq`, as far as they fit. The first decides."""
    label: str

    def __str__(self) -> str:
        flags = "m" * self.has_messages + "r" * self.has_readers
        tags = ",".join(self.tags)
        if len(tags) > TAGS_LENGTH_MAX:
            tags = tags[:TAGS_LENGTH_MAX].rpartition(",")[0]
        label = _UNSAFE.sub("_", self.label)
        rest = f"{self.decider_identity}:{self.limit_ms}:{flags}:{tags}:{label}"
        return (prefix_of(self.gid, self.seq) + rest)[:LENGTH_MAX]


def prefix_of(gid: str, seq: int) -> str:
    """Return the start of the name of a commit's branch `seq`."""
    return f"{PREFIX}{gid}:{seq}:"


def parse(text: str) -> BranchName | None:
    """Return the parts of a prepared transaction's name, or None if it is of another kind."""
    match = _NAME.fullmatch(text)
    if match is None:
        return None
    gid, seq, identity, limit_ms, flags, tags, label = match.groups()
    return BranchName(
        gid=gid,
        seq=int(seq),
        decider_identity=identity,
        limit_ms=int(limit_ms),
        has_messages="m" in flags,
        has_readers="r" in flags,
        tags=tuple(tags.split(",")),
        label=label,
    )


@lru_cache(maxsize=4096)
def tag_of(alias: str) -> str:
    """Return the alias itself if it is short and plain, and otherwise its start and a hash.

    A tag is its own tag, because it stands in for another node's alias.
    """
    if _PLAIN_ALIAS.fullmatch(alias) or _HASHED_ALIAS.fullmatch(alias):
        return alias
    start = re.sub(r"\W", "_", alias[:9], flags=re.ASCII)
    return f"{start}.{hashlib.sha256(alias.encode()).hexdigest()[:10]}"
