"""One Concord transaction, through the public API."""

from collections.abc import Iterator, Sequence

from coordination import distributed_transaction

DEADLINE_S = 30
"""Far above any latency here, so that starting the workers aborts no transaction."""


class Concord:
    """Starts a transaction with the given participants and waits for its outcome."""

    def __init__(self, participants: Sequence[str], rows: Iterator[int], **options: str) -> None:
        self._participants = participants
        self._rows = rows
        self._options = options

    def __call__(self) -> None:
        row = next(self._rows)
        with distributed_transaction("bench", deadline=DEADLINE_S, **self._options) as tx:
            for participant in self._participants:
                tx.enlist(participant, row=row)
