"""The tables in which a database store keeps counters.

Only the functions in `postgresql/functions.sql` write to them on PostgreSQL, and only `sqlite/` on
SQLite. Times are microseconds by the server's or the host's clock.
"""

from django.db import models


class CounterRow(models.Model):
    """One counter, or one shard of it. Every writer locks this row first."""

    pk = models.CompositePrimaryKey("name", "shard")
    name = models.TextField()
    shard = models.IntegerField()
    value = models.BigIntegerField()
    version = models.BigIntegerField()
    minimum = models.BigIntegerField(null=True)
    """The saved minimum. Only shard 0 has bounds."""
    maximum = models.BigIntegerField(null=True)

    class Meta:
        db_table = "concord_counter"
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.name} = {self.value} v{self.version}"


class CounterTombstone(models.Model):
    """A counter's last deletion. The counter is deleted while it still has this `version`.

    `value` and `version` are the sums over its shards just after the deletion.
    """

    name = models.TextField(primary_key=True)
    value = models.BigIntegerField()
    version = models.BigIntegerField()
    at_us = models.BigIntegerField()

    class Meta:
        db_table = "concord_counter_tombstone"
        default_permissions = ()
        indexes = [models.Index(fields=["at_us"], name="concord_counter_deleted_at")]

    def __str__(self) -> str:
        return f"{self.name} deleted at v{self.version}"


class CounterAnswer(models.Model):
    """The stored result of a counter change, which a retry with the same op id receives.

    `call` is the op id and `ending` is the `ChangeStatus`. `said` is a summary of the change, such
    as "+5", which detects an op id that is reused for a different change.
    """

    pk = models.CompositePrimaryKey("name", "call")
    name = models.TextField()
    call = models.TextField()
    ending = models.TextField()
    value = models.BigIntegerField()
    version = models.BigIntegerField()
    said = models.TextField()
    until_us = models.BigIntegerField()
    """When this stored result expires and may be deleted, in microseconds."""

    class Meta:
        db_table = "concord_counter_answer"
        default_permissions = ()
        indexes = [models.Index(fields=["until_us"], name="concord_counter_until")]

    def __str__(self) -> str:
        return f"{self.name} {self.call}: {self.ending}"


class CounterHold(models.Model):
    """An amount that a prepared transaction has reserved on a counter, to add on commit.

    On PostgreSQL, only a server that cannot prepare transactions gets such rows.
    """

    pk = models.CompositePrimaryKey("name", "branch")
    name = models.TextField()
    branch = models.TextField()
    amount = models.BigIntegerField()
    at_us = models.BigIntegerField()

    class Meta:
        db_table = "concord_counter_hold"
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.name} {self.amount:+d} for {self.branch}"


class CounterEvent(models.Model):
    """One change of a counter in SQLite. PostgreSQL uses `concord_event_row` instead."""

    position = models.BigAutoField(primary_key=True)
    kind = models.TextField()
    name = models.TextField()
    version = models.BigIntegerField()
    at_us = models.BigIntegerField()
    node = models.TextField()
    call = models.TextField()
    before = models.BigIntegerField()
    after = models.BigIntegerField()
    note = models.TextField(db_default="{}")
    """A JSON object with the counter's options, and the actor and reason of a manual change."""

    class Meta:
        db_table = "concord_counter_event"
        default_permissions = ()
        indexes = [models.Index(fields=["name", "version"], name="concord_counter_event_name")]

    def __str__(self) -> str:
        return f"{self.kind} {self.name} v{self.version}"
