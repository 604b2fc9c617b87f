"""Makes the ORM read a model's packed records as if they were rows of its table.

The table in the FROM clause becomes a union of rows and batches. Unlike a view, the union leaves
out the batches that the query's filters, order and limit rule out.
"""

from __future__ import annotations

from typing import Any, Final

from django.core.exceptions import EmptyResultSet, FullResultSet
from django.db.models.expressions import Col
from django.db.models.sql import Query
from django.db.models.sql.datastructures import BaseTable
from django.db.models.sql.where import AND, OR, WhereNode

from coordination.base.observer.storage.record_format import RecordFormat

Sql = tuple[str, list[Any]]
_RANGE_TESTS: Final = {
    "exact": ("highest >=", "lowest <="),
    "gt": ("highest >=",),
    "gte": ("highest >=",),
    "lt": ("lowest <=",),
    "lte": ("lowest <=",),
}
_OPERATORS: Final = {"exact": "=", "gt": ">", "gte": ">=", "lt": "<", "lte": "<="}
_BIGINT_MAX: Final = 2**63 - 1


class _RowsAndBatches(BaseTable):
    def as_sql(self, compiler: Any, connection: Any) -> tuple[str, Any]:
        table, _ = super().as_sql(compiler, connection)
        query = compiler.query
        if connection.vendor != "postgresql" or query.select_for_update:
            return table, []
        alias = table.split()[-1]
        layout = query.model.packing
        batches = batch_condition(layout, query.where, self.table_alias or self.table_name)
        if _wants_first_records(layout, query):
            batches = _join(AND, [batches, _within_limit(compiler, batches, alias)])
        condition, params = batches
        return f"({layout.select_all(query.model.column_names(), condition)}) {alias}", params


class PackedQuery(Query):
    """A query whose model's table includes the packed records."""

    base_table_class = _RowsAndBatches


def batch_condition(layout: RecordFormat, node: Any, alias: str) -> Sql:
    """Translate a filter on records to a condition that each batch with a match meets."""
    if isinstance(node, WhereNode):
        if node.children and not node.negated and node.connector in (AND, OR):
            parts = [batch_condition(layout, child, alias) for child in node.children]
            return _join(node.connector, parts)
    elif isinstance(getattr(node, "lhs", None), Col) and node.lhs.alias == alias:
        is_list = isinstance(node.rhs, list | tuple)
        values = list(node.rhs) if is_list else [node.rhs]
        if not any(hasattr(value, "resolve_expression") for value in values):
            return _lookup_condition(layout, node.lhs.target.column, node.lookup_name, values)
    return "true", []


def _lookup_condition(layout: RecordFormat, column: str, lookup: str, values: list[Any]) -> Sql:
    if column in layout.names and lookup in ("exact", "in"):
        return layout.has_names(), [values]
    if column in layout.constants and lookup in _OPERATORS:
        return f"{layout.constants[column]} {_OPERATORS[lookup]} %s", values
    if column in (layout.ended, layout.order) and lookup == "isnull" and values == [True]:
        return "false", []
    if column == "id" and any(value is None or abs(value) > _BIGINT_MAX for value in values):
        return "true", []
    if column == layout.order and lookup in _RANGE_TESTS:
        position = layout.position("%s")
        return _join(AND, [(f"{test} {position}", values) for test in _RANGE_TESTS[lookup]])
    if column == "id" and lookup in ("exact", "in"):
        return "ids @> ANY(%s::bigint[])", [values]
    return "true", []


def _wants_first_records(layout: RecordFormat, query: Any) -> bool:
    """Return whether the result depends only on the first matches in the order of the ranges."""
    if query.high_mark is None or query.distinct or query.group_by or query.extra_order_by:
        return False
    if len(query.alias_map) > 1 or not query.order_by:
        return False
    if any(part.contains_over_clause for part in (query.where, *query.annotations.values())):
        return False
    return query.order_by[0] in (layout.order, f"-{layout.order}")


def _within_limit(compiler: Any, batches: Sql, alias: str) -> Sql:
    """Return a condition that rules out the batches which lie beyond the query's limit.

    The first n matches do not lie beyond any other n matches, so any n give a valid bound. Those
    of the nearest batches give a tight one.
    """
    query = compiler.query
    layout = query.model.packing
    try:
        matches, match_params = compiler.compile(query.where)
    except EmptyResultSet:
        return "false", []
    except FullResultSet:
        matches = "true"
        match_params = []
    is_descending = query.order_by[0].startswith("-") == query.standard_ordering
    condition, params = batches
    nearest_first = f"{condition} ORDER BY highest {'DESC' if is_descending else 'ASC'}"
    sample = f"""SELECT {layout.position(layout.order)} AS position
        FROM ({layout.select_packed(query.model.column_names(), nearest_first)}) {alias}
        WHERE {matches} LIMIT {query.high_mark:d}"""  # noqa: S608
    if is_descending:
        bound = f"highest >= (SELECT min(position) FROM ({sample}) sample)"  # noqa: S608
    else:
        bound = f"lowest <= (SELECT max(position) FROM ({sample}) sample)"  # noqa: S608
    return bound, [*params, *match_params]


def _join(connector: str, parts: list[Sql]) -> Sql:
    joined = f" {connector} ".join(sql for sql, _ in parts)
    return f"({joined})", [param for _, params in parts for param in params]
