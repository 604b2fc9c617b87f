"""The guarantees that must survive a partition, checked on a history and the final state."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise

from tests.support.partitions.history import Entry, Kind


@dataclass(frozen=True, slots=True, kw_only=True)
class FinalState:
    """What the databases hold after the load has stopped."""

    row_values: Mapping[int, int]
    receipts: tuple[set[str], set[str]]
    """The gids of the transfers that each of the two databases applied."""
    cents_gained: int
    """The sum of all balances, minus the sum at the start."""
    prepared: Sequence[str]
    verdicts: Mapping[str, str]


def violations(entries: Sequence[Entry], state: FinalState) -> list[tuple[str, object]]:
    """Return each broken rule with its evidence."""
    by_kind = {kind: [each for each in entries if each.kind == kind] for kind in Kind}
    keys = {kind: {each.key for each in found} for kind, found in by_kind.items()}
    in_a, in_b = state.receipts
    evidence = {
        "token fell": list(_falling_tokens(by_kind[Kind.GRANTED])),
        "stale write accepted": list(_stale_writes(by_kind[Kind.WRITTEN])),
        "write lost": list(_lost_writes(by_kind[Kind.WRITTEN], state.row_values)),
        "confirmed message lost": keys[Kind.CONFIRMED] - keys[Kind.DELIVERED],
        "reported commit lost": keys[Kind.COMMITTED] - (in_a | in_b),
        "reported abort applied": keys[Kind.ABORTED] & (in_a | in_b),
        "transfer half applied": in_a ^ in_b,
        "money not conserved": state.cents_gained,
        "prepared transaction left": state.prepared,
        "verdict violated": [name for name, value in state.verdicts.items() if value == "VIOLATED"],
        "unexpected error": keys[Kind.CRASHED],
    }
    return [(rule, found) for rule, found in evidence.items() if found]


def _falling_tokens(grants: Sequence[Entry]) -> Iterator[tuple[Entry, Entry]]:
    """Yield grants that share a token, or whose lower token was requested after the higher one
    was granted.
    """
    first_higher: Entry | None = None
    ordered = sorted(grants, key=lambda grant: (grant.key, grant.token), reverse=True)
    for higher, lower in pairwise(ordered):
        if higher.key != lower.key:
            first_higher = None
            continue
        if first_higher is None or higher.ended < first_higher.ended:
            first_higher = higher
        if higher.token == lower.token:
            yield higher, lower
        elif first_higher.ended < lower.started:
            yield first_higher, lower


def _successive(writes: Sequence[Entry]) -> Iterator[tuple[Entry, Entry]]:
    """Yield each write with the next one to its row. The values give the order."""
    ordered = sorted(writes, key=lambda write: (write.key, write.value, write.token))
    return (pair for pair in pairwise(ordered) if pair[0].key == pair[1].key)


def _stale_writes(writes: Sequence[Entry]) -> Iterator[tuple[Entry, Entry]]:
    return ((first, second) for first, second in _successive(writes) if second.token < first.token)


def _lost_writes(writes: Sequence[Entry], row_values: Mapping[int, int]) -> Iterator[Entry]:
    yield from (first for first, second in _successive(writes) if first.value == second.value)
    yield from (write for write in writes if write.value > row_values[write.key])
