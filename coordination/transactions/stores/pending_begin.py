"""Insert a new transaction's rows without blocking, so that other work can run in the meantime."""

from coordination.connections.django_db import database
from coordination.connections.django_db.database import ConnectionLost, StatementBatch
from coordination.exceptions import StoreUnavailable
from coordination.failpoints import hit
from coordination.transactions.core.types import BeginResult, NewTransaction
from coordination.transactions.stores.backends import store


class PendingBegin:
    """The in-flight insert of a new transaction's rows.

    The caller may run its own participants in the meantime. Anything that would outlive this
    process (a prepare, a vote, a message to another node) must come after `wait`.
    """

    def __init__(self, new: NewTransaction) -> None:
        self.new = new
        self.result: BeginResult | None = None
        self._request: StatementBatch | None = None

    def send(self) -> None:
        """Send the insert of the new transaction's rows, without waiting for the reply.

        Do nothing if it was already sent. Raises StoreUnavailable.
        """
        if self._request is None:
            hit("tx.begin.before")
            request = store().start_begin(self.new)
            if isinstance(request.error, StoreUnavailable):
                raise request.error
            self._request = request

    def is_done(self) -> bool:
        """Return whether `wait` would return without blocking."""
        return self.result is not None or (
            self._request is not None and database.is_done(self._request)
        )

    def wait(self) -> BeginResult:
        """Wait until the new transaction's rows are committed in the coordinator's database.

        Raises the same errors as `CoordinatorStore.begin`.
        """
        if self.result is None:
            self.send()
            assert self._request is not None
            database.wait(self._request)
            try:
                self.result = store().read_begin_reply(self._request)
            except ConnectionLost:
                self.result = store().begin(self.new, maybe_applied=True)
            hit("tx.begin.after")
        return self.result
