"""`distributed_atomic()`. The state is what has changed once recovery has finished the block."""

from django.db import Error

import coordination as concord
from coordination.connections.django_db import database
from tests.support.interruptions.rows.transactions import Transfer
from tests.support.interruptions.table import rows
from tests.support.transactions.block.writes import add
from tests.support.transactions.saga_runs import EXPIRED


class Block(Transfer):
    label = "distributed_atomic"

    def recover(self):
        database.run("default", database.Statement(EXPIRED))  # this also ends lost sessions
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

    def last_agent(self):
        self.write("default", "bank_a")

    def with_participant(self):
        self.write("default", participant="test.b.add")


BLOCK = "distributed_atomic"
ROWS = [
    *rows(Block, "one_database", after="a"),
    *rows(Block, "two_databases", after="a b", covers=f"{BLOCK}.__enter__ {BLOCK}.__exit__"),
    *rows(Block, "last_agent", after="t a"),
    *rows(Block, "with_participant", after="t b"),
]
