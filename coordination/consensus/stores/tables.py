"""The PostgreSQL tables for registers (values that can be set only once).

A database either stores registers by itself, or keeps its state as one of several Paxos acceptors.
Only the functions in `postgresql/functions.sql` write to these tables.
"""

from django.db import models


class RegisterRow(models.Model):
    """A write-once register that is stored in this database alone."""

    pk = models.CompositePrimaryKey("period", "key")
    period = models.IntegerField()
    key = models.TextField(db_collation="C")
    value = models.TextField()

    class Meta:
        db_table = "concord_register"
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.period} {self.key} = {self.value}"


class AcceptorCell(models.Model):
    """What this database, as a Paxos acceptor, has promised and accepted for one register."""

    pk = models.CompositePrimaryKey("period", "key")
    period = models.IntegerField()
    key = models.TextField(db_collation="C")
    promised = models.TextField(db_collation="C")
    """The highest Paxos ballot that this acceptor has promised; it rejects lower ones.

    The C collation makes the strings sort in ballot order.
    """
    ballot = models.TextField(null=True, db_collation="C")
    value = models.TextField(null=True)

    class Meta:
        db_table = "concord_acceptor_cell"
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.period} {self.key}: {self.ballot} {self.value}, promised {self.promised}"


class ConsensusSeat(models.Model):
    """Metadata about this database as a store of registers (values that can be set only once).

    It holds the database's id, the members of its quorum, and which old registers were deleted
    (`floor`). There is one row for each way in which the database is used: `role` is "acceptor"
    for a member of a Paxos quorum, and "registers" for storing registers by itself.
    """

    role = models.TextField(primary_key=True)
    incarnation = models.TextField()
    host = models.TextField()
    """The PostgreSQL cluster's id and WAL timeline, as recorded when the acceptor was initialized.

    The server reports different ones after a standby is promoted or a backup is restored.
    """
    version = models.IntegerField()
    view = models.TextField()
    floor = models.IntegerField()
    """Registers whose `period` is below this number are deleted, and calls on them are rejected."""

    class Meta:
        db_table = "concord_consensus_seat"
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.role} {self.incarnation} v{self.version}"
