"""Both ways into a block. The state is what has changed once recovery has finished the block."""

from contextlib import ExitStack, contextmanager

import pytest
from django.db import Error, connections, transaction

import coordination as concord
from coordination import conf
from coordination.connections.django_db import database
from coordination.connections.django_db.deadlines import custom_deadline
from coordination.transactions.block import listed_databases
from coordination.transactions.deciding.importing import import_all
from coordination.transactions.stores.tables import Transaction
from tests.support.interruptions.rows.transactions import Transfer
from tests.support.interruptions.table import rows
from tests.support.transactions.block.writes import add
from tests.support.transactions.ledger import ALIASES, execute
from tests.support.transactions.saga_runs import EXPIRED


class Block(Transfer):
    label = "distributed_atomic"

    def recover(self):
        database.run("default", database.Statement(EXPIRED))  # this also ends lost sessions
        import_all()
        return super().recover()

    def write(self, *aliases, participant=None):
        block = concord.distributed_atomic(*aliases, name=self.name, deadline=self.deadline_s)
        try:
            with block as tx:
                add(*aliases)
                if participant:
                    tx.enlist(participant, cents=1)
        except concord.CoordinationError:
            raise
        except Error as error:  # Django's own errors promise that nothing was committed
            raise concord.StoreUnavailable(str(error)) from error

    def one_database(self):
        self.write("bank_a")

    def two_databases(self):
        self.write("bank_a", "bank_b")

    def default_last(self):
        self.write("default", "bank_a")

    def last_agent(self):
        self.write("bank_a", "default")

    def with_participant(self):
        self.write("default", participant="test.b.add")


class ListedAtomic(Block):
    """Django's `atomic()` with ATOMIC_DATABASES.

    It has no deadline for the project's statements or idle sessions, so the scene limits both.
    """

    label = "atomic"

    def write(self, *aliases, participant=None):
        idle_ms = round(2000 * self.deadline_s)
        is_plain_commit = False
        try:
            with self._settings(), self._statement_limits(aliases), transaction.atomic():
                for using in aliases:
                    execute(using, f"SET LOCAL idle_in_transaction_session_timeout = {idle_ms}")
                    add(using)
                if participant:
                    with concord.distributed_atomic(*aliases, savepoint=False) as tx:
                        tx.enlist(participant, cents=1)
                is_plain_commit = len(aliases) == 1 and not participant
        except concord.CoordinationError as error:
            assert isinstance(error, Error)  # noqa: PT017
            raise
        except Error as error:
            # Django's error of a plain COMMIT leaves the outcome open, as without the setting.
            error_class = concord.OutcomeUnknown if is_plain_commit else concord.StoreUnavailable
            raise error_class(str(error)) from error

    def is_undecided(self):
        return Transaction.objects.filter(name="ListedAtomic.write", outcome=None).exists()

    @contextmanager
    def _settings(self):
        # `override_settings` would replace the stores, whose deadlines the world has collected.
        options = conf.current().transactions
        usual_ms = options.deadline_ms
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(listed_databases, "aliases", lambda: ALIASES)
            try:
                object.__setattr__(options, "deadline_ms", round(1000 * self.deadline_s))
                yield
            finally:
                object.__setattr__(options, "deadline_ms", usual_ms)

    @contextmanager
    def _statement_limits(self, aliases):
        with ExitStack() as stack:
            for using in aliases:
                stack.enter_context(custom_deadline(connections[using], self.deadline_s))
            yield


BLOCK = "distributed_atomic"
ROWS = [
    *rows(Block, "one_database", after="a"),
    *rows(Block, "two_databases", after="a b", covers=f"{BLOCK}.__enter__ {BLOCK}.__exit__"),
    *rows(Block, "last_agent", after="t a"),
    *rows(Block, "with_participant", after="t b"),
    *rows(ListedAtomic, "one_database", after="a"),
    *rows(ListedAtomic, "two_databases", after="a b"),
    *rows(ListedAtomic, "default_last", after="t a"),
    *rows(ListedAtomic, "with_participant", after="t b"),
]
