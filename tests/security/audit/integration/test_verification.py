"""The log is append-only, and `concord audit verify` names every change made in spite of that."""

import json
import logging

import pytest
from django.core.management import CommandError, call_command
from django.db import DatabaseError, connection

from coordination.security.audit import repository
from coordination.security.audit.tables import AuditEntry
from coordination.security.audit.verification import verify
from tests.support.audit_log import pausing, tamper
from tests.support.threads import at_once

SECRET = "s" * 50
TABLE = "concord_audit_entry"
FIRST, MIDDLE, LAST = ROWS = (1, 4, 6)
LAST_ONLY = "WHERE intent_id = 5"
CHANGES = {
    "BigIntegerField": "{} + 100",
    "OneToOneField": "99",
    "DateTimeField": "{} + interval '1 microsecond'",
    "TextField": "{} || 'x'",
    "JSONField": """{} || '{{"x": 1}}'""",
}


@pytest.fixture(autouse=True)
def _six_entries(transactional_db, settings):
    settings.SECRET_KEY = SECRET
    for index in range(3):
        with pausing(f"queue-{index}", before={"size": index}) as record:
            record.after = {"paused": True}


def problems(anchor=None):
    return [(each.number, each.kind) for each in verify(anchor).problems]


def append():
    with pausing():
        pass


@pytest.mark.parametrize(
    "sql",
    [f"UPDATE {TABLE} SET actor = 'bob'", f"DELETE FROM {TABLE}", f"TRUNCATE {TABLE}"],
)
def test_database_refuses_changes(sql):
    with pytest.raises(DatabaseError, match="append-only"), connection.cursor() as cursor:
        cursor.execute(sql)

    assert (verify().entries, problems()) == (6, [])


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("number", ROWS)
def test_change_of_any_column_is_named(number):
    tamper(f"CREATE TEMP TABLE original AS SELECT * FROM {TABLE}")
    for field in AuditEntry._meta.concrete_fields:
        value = CHANGES[field.get_internal_type()].format(field.column)
        tamper(f"UPDATE {TABLE} SET {field.column} = {value} WHERE number = {number}")

        kind = {"number": "missing", "key_id": "key_missing"}.get(field.column, "altered")
        assert problems()[0] == (number, kind), field.column

        tamper(f"DELETE FROM {TABLE}; INSERT INTO {TABLE} SELECT * FROM original")
    tamper("DROP TABLE original")
    assert problems() == []


@pytest.mark.parametrize("number", ROWS)
def test_deleted_entry_is_named_also_after_later_appends(number):
    tamper(f"DELETE FROM {TABLE} WHERE number = {number}")
    assert problems() == [(number, "missing")]

    append()
    assert problems() == [(number, "missing")]


@pytest.mark.parametrize(("one", "other"), [(1, 2), (3, 5), (5, 6), (1, 6)])
def test_swapped_entries_are_named(one, other):
    tamper(
        f"UPDATE {TABLE} SET number = -number WHERE number IN ({one}, {other});"
        f"UPDATE {TABLE} SET number = {one + other} + number WHERE number < 0"
    )

    assert problems() == [(one, "reordered"), (other, "reordered")]


@pytest.mark.parametrize("number", [0, FIRST, MIDDLE, LAST + 1])
def test_inserted_entry_is_named(number):
    forged = AuditEntry.objects.get(number=3)
    tamper(
        f"UPDATE {TABLE} SET number = -number WHERE number >= {number} AND {number} > 0;"
        f"UPDATE {TABLE} SET number = 1 - number WHERE number < 0"
    )
    forged.number, forged.actor = number, "bob"
    forged.save(force_insert=True)

    assert problems()[0] == (number, "altered")


@pytest.mark.parametrize(
    "cover_up",
    [
        "DELETE FROM concord_audit_head",
        "UPDATE concord_audit_head SET number = 5",
        f"UPDATE concord_audit_head SET (number, seal) = (5, previous) FROM {TABLE} {LAST_ONLY}",
    ],
)
def test_cut_off_end_is_named_although_the_head_row_was_changed(cover_up):
    tamper(f"{cover_up}; DELETE FROM {TABLE} WHERE number = {LAST}")
    assert problems() == [(LAST, "missing")]

    append()
    assert problems() == [(LAST, "missing")]


def test_only_an_anchor_reveals_that_the_whole_log_was_deleted():
    anchor = verify().head
    append()
    assert problems(anchor) == []

    tamper(f"DELETE FROM {TABLE}; DELETE FROM concord_audit_head")
    assert (problems(), problems(anchor)) == ([], [(FIRST, "missing")])

    for _ in range(4):
        append()
    assert (problems(), problems(anchor)) == ([], [(LAST, "altered")])


def test_each_append_logs_the_head(caplog):
    with caplog.at_level(logging.INFO, logger="coordination.audit"):
        append()

    assert verify().head in caplog.messages[-1]


def test_keys_rotate_from_secret_key_to_audit_keys(settings):
    settings.SECRET_KEY, settings.SECRET_KEY_FALLBACKS = "a second secret", [SECRET]
    append()
    assert problems() == []

    settings.COORDINATION = settings.COORDINATION | {"AUDIT_KEYS": {"new": "n" * 40}}
    append()
    assert problems() == [(1, "key_missing"), (7, "key_missing")]

    keys = {"new": "n" * 40, "old": SECRET}
    settings.COORDINATION = settings.COORDINATION | {"AUDIT_KEYS": keys}
    assert problems() == [(7, "key_missing")]
    assert AuditEntry.objects.get(number=10).key_id == "new"


def test_concurrent_writers_leave_no_gaps(monkeypatch):
    monkeypatch.setattr(repository, "DEADLINE_MS", 60_000)

    at_once(*[lambda: [append() for _ in range(10)]] * 6, lambda: [problems() for _ in range(5)])

    assert (verify().entries, problems()) == (126, [])


def test_log_longer_than_one_page_is_read_completely():
    for _ in range(repository.PAGE_ENTRIES // 2):
        append()

    assert (verify().entries, problems()) == (repository.PAGE_ENTRIES + 6, [])


def test_command_prints_the_head_or_exits_with_1(capsys):
    call_command("concord", "audit", "verify")
    assert f"Head: {verify().head}" in capsys.readouterr().out
    with pytest.raises(CommandError, match="NUMBER:DIGEST"):
        call_command("concord", "audit", "verify", "--anchor", "6")

    tamper(f"UPDATE {TABLE} SET actor = 'bob' WHERE number = 3")
    with pytest.raises(SystemExit, match="1"):
        call_command("concord", "audit", "verify")
    assert capsys.readouterr().out.startswith("Entry 3 was altered")


def test_export_prints_every_entry(capsys):
    call_command("concord", "audit", "export")

    entries = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert [each["number"] for each in entries] == [1, 2, 3, 4, 5, 6]
    assert entries[-1]["after"] == {"paused": True}
