"""Builds SQL that reads a limited range of one task index on PostgreSQL.

The table's statistics are often wrong, because a backlog comes and goes between two runs of
ANALYZE. Each scan therefore asks for an order that only its index has.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from django.db import connections
from django.db.models import BigIntegerField, BooleanField, Field, Func, Q, QuerySet, Value
from django.db.models.expressions import RawSQL

from coordination.django_tasks import indexes
from coordination.django_tasks.indexes import TaskStage


class Sql(NamedTuple):
    """A query and its parameters."""

    text: str
    params: tuple[Any, ...] = ()

    def inside(self, template: str, *later_params: Any) -> Sql:
        """Return the query `template`, with this one in place of its `{}`."""
        return Sql(template.format(self.text), (*self.params, *later_params))


def by_stage(tasks: QuerySet[Any], stage: TaskStage) -> QuerySet[Any]:
    """Return the tasks of one stage, newest first."""
    return _with_key(tasks, indexes.STAGE, int(stage))


def by_name(tasks: QuerySet[Any], name: str, stage: TaskStage) -> QuerySet[Any]:
    """Return the tasks of one name and stage, newest first."""
    if stage is TaskStage.RUNNING:
        return by_stage(tasks.filter(task=name), stage)
    key = Func(Value(name), int(stage), function="hashtextextended", output_field=BigIntegerField())
    return _with_key(tasks.filter(condition(indexes.IS_NOT_RUNNING)), indexes.NAME_KEY, key)


def by_due(tasks: QuerySet[Any], due_range: str) -> QuerySet[Any]:
    """Return the deferred tasks in one of `indexes.due_ranges()`."""
    deferred = tasks.filter(condition(indexes.IS_DEFERRED), condition(due_range))
    return deferred.order_by(_expression(indexes.DUE, BigIntegerField()))


def limited(scan: QuerySet[Any], limit: int, *, with_ties: bool = False) -> Sql:
    """Return the query for the `address` and `enqueued_at` of a scan's first rows."""
    rows = scan.values("enqueued_at", address=_expression("ctid", Field()))
    text, params = rows.query.get_compiler(scan.db).as_sql()
    ending = "WITH TIES" if with_ties else "ONLY"
    # Seeing a limit above its estimate, the planner would read and sort the whole range.
    return Sql(f"{text} FETCH FIRST (SELECT {limit:d}) ROWS {ending}", tuple(params))


def union(queries: Iterable[Sql]) -> Sql:
    """Return the query for the rows of one or more queries."""
    return _joined(" UNION ALL ", queries)


def values_of(queries: Iterable[Sql], using: str) -> tuple[Any, ...]:
    """Run queries in one statement, and return the single value of each, or None."""
    with connections[using].cursor() as cursor:
        cursor.execute(*_joined(", ", queries).inside("SELECT {}"))
        return tuple(cursor.fetchone())


def found_by(query: Sql) -> Q:
    """Return the condition for the tasks whose `address` a query returns."""
    return condition(*query.inside("ctid = ANY (ARRAY(SELECT address FROM ({}) found))"))


def condition(text: str, params: tuple[Any, ...] = ()) -> Q:
    """Return SQL as a condition of the ORM."""
    return Q(_expression(text, BooleanField(), params))


def _joined(separator: str, queries: Iterable[Sql]) -> Sql:
    texts, params = zip(*queries, strict=True)
    return Sql(separator.join(f"({text})" for text in texts), sum(params, ()))


def _expression(text: str, field: Field[Any, Any], params: tuple[Any, ...] = ()) -> RawSQL:
    return RawSQL(text, params, output_field=field)  # noqa: S611 - input is only in `params`


def _with_key(tasks: QuerySet[Any], key_sql: str, value: object) -> QuerySet[Any]:
    keyed: QuerySet[Any] = tasks.alias(key=_expression(key_sql, BigIntegerField()))
    # With `=`, the index on `enqueued_at` alone would have this order too.
    return keyed.filter(key__gte=value, key__lte=value).order_by("-key", "-enqueued_at")
