"""Check which Paxos acceptors can vote, and whether they form a majority."""

from collections.abc import Iterator

from django.core.checks import CheckMessage, Error, Warning  # noqa: A004

from coordination import conf
from coordination.consensus import operations
from coordination.consensus.stores.backends import quorum
from coordination.health.doctor import Probe

DEADLINE_MS = 2_000
HINT = (
    "Run `manage.py concord acceptors` to see each acceptor's status. Use --bootstrap to "
    "initialize a new quorum, or --admit STORE for an acceptor that lost its data."
)


def probe() -> Probe:
    """Check which Paxos acceptors (the stores in the CONSENSUS setting) can vote.

    This depends on the id that each acceptor has stored, and on its server's durability settings.
    """
    statuses = operations.acceptor_statuses(quorum(), deadline_ms=DEADLINE_MS)
    voters = sum(can_vote for _, can_vote, _ in statuses)
    labels = [alias if can_vote else f"{alias} ({detail})" for alias, can_vote, detail in statuses]
    return Probe(
        name="acceptors",
        answered=True,
        detail=f"{voters} of {len(statuses)} can vote: {', '.join(labels)}",
        messages=tuple(_check_quorum(statuses, voters)),
    )


def _check_quorum(statuses: list[tuple[str, bool, str]], voters: int) -> Iterator[CheckMessage]:
    if voters <= len(statuses) // 2:
        yield Error(
            f"Only {voters} of {len(statuses)} acceptors can vote. Without a majority, no register "
            "can be decided.",
            hint=HINT,
            id="concord.E140",
        )
    for alias, can_vote, detail in statuses:
        if not can_vote and not conf.is_silenced("concord.W141.acceptors"):
            yield Warning(
                f"Acceptor {alias!r} cannot vote: {detail}.", hint=HINT, id="concord.W141"
            )
