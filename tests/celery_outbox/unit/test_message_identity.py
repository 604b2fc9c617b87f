"""Which tasks get a row, how a message names it, and the ids of its successors."""

from uuid import UUID

import pytest
from celery import chord, group, signature

from coordination.celery_outbox.core import row_header
from coordination.celery_outbox.core.derived_ids import name_callbacks
from coordination.celery_outbox.core.patterns import covers
from coordination.celery_outbox.core.row_header import HEADER, RowHeader

ROW = RowHeader("node", "default", "a" * 32, "b" * 32)
HEADERS = {"id": "task", "retries": 0}


@pytest.mark.parametrize(
    ("patterns", "name", "expected"),
    [
        ((), "shop.pay", False),
        ((), "celery.chord_unlock", False),
        (("*",), "shop.pay", True),
        (("shop.*",), "Shop.pay", False),
        (("shop.*",), "celery.chord_unlock", True),
        (("!shop.alert", "shop.*"), "shop.alert", False),
        (("!shop.alert",), "blog.post", True),
        (("shop.*", "!celery.*"), "celery.chord_unlock", False),
    ],
)
def test_patterns(patterns, name, expected):
    assert covers(patterns, name) is expected


def test_header_names_its_row_only_in_its_own_message():
    headers = HEADERS | {HEADER: row_header.encode(ROW, HEADERS)}

    assert row_header.decode(headers) == ROW
    assert row_header.decode(headers | {"retries": 1}) is None
    assert row_header.decode(headers | {"id": "other"}) is None


@pytest.mark.parametrize(
    "value", [None, 5, "", "5", "[]", "{", row_header.encode(ROW._replace(id="x"), HEADERS)]
)
def test_malformed_header_names_no_row(value):
    assert row_header.decode(HEADERS | {HEADER: value}) is None


def named_ids(seed):
    tasks = [signature(name) for name in "abcdef"]
    tasks[0].set(task_id="given")
    canvas = [tasks[0], tasks[1] | tasks[2], chord(group(tasks[3:5]), tasks[5])]
    name_callbacks(canvas, seed)
    leaves = [canvas[0], *canvas[1].tasks, *canvas[2].tasks, canvas[2].body]
    return [each.options["task_id"] for each in leaves]


def test_each_run_gives_the_same_distinct_ids_to_its_callbacks():
    given, *derived = named_ids("row")

    assert [given, *derived] == named_ids("row")
    assert given == "given"
    assert len({UUID(id_) for id_ in derived + named_ids("other")[1:]}) == 10
