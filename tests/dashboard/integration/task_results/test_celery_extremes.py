"""The pages and the command cope with any body, time, id and name that Celery accepts."""

from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest
from django.core.management import call_command

from coordination.celery_outbox import payloads
from coordination.celery_outbox.operator import row_texts
from coordination.connections.celery import calls as celery_calls
from coordination.connections.celery.messages import EncodedMessage
from coordination.kernel.timestamps import to_us
from dashboard.celery_tasks.rows import task_path
from dashboard.format.topic_names import is_topic_name
from tests.support.celery_rows import store_messages
from tests.support.dashboard.task_results import task_operator
from tests.support.dashboard.users import signed_in
from tests.support.databases import ALIASES

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

LIST = "/celery-tasks/"
ADMIN = "/admin/coordination/celerymessage/"
NEW_YORK, TOKYO = ZoneInfo("America/New_York"), ZoneInfo("Asia/Tokyo")


@pytest.fixture
def client():
    return signed_in(task_operator())


def compressed(chars):
    (row,) = store_messages("sent")
    options = {"serializer": "json", "compression": "gzip", "headers": {"argsrepr": "(a table)"}}
    message = EncodedMessage.encode([[], {"table": "0" * chars}, {}], options)
    row.payload = payloads.to_payload(message, row.id)
    row.save()
    return row


def test_list_limits_the_decompressed_size_of_each_body():
    small, large = compressed(30_000), compressed(3_000_000)
    texts = row_texts.read_texts([small.pk, large.pk], using="default")

    assert len(large.payload) < row_texts.VALUE_BYTES_MAX
    assert (texts[large.pk].has_payload, texts[large.pk].arguments) == (True, None)
    assert "000" in texts[small.pk].arguments
    assert texts[small.pk].size > 30_000, "a search counts what it has parsed"


def test_list_limits_the_decompressed_size_of_all_bodies(monkeypatch):
    monkeypatch.setattr(row_texts, "TOTAL_BYTES_MAX", 70_000)
    texts = row_texts.read_texts([compressed(30_000).pk for _ in range(5)], using="default")

    assert sum(each.arguments is not None for each in texts.values()) == 2


def test_body_that_expands_beyond_the_limit_is_left_to_a_worker(client):
    row = compressed(17 * 1024 * 1024)

    assert celery_calls.read_json_call(payloads.from_payload(row.payload, row.id)) is None
    assert client.get(LIST + task_path(row.task_id)).status_code == 200


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("eta", "shown"),
    [
        (datetime.max.replace(tzinfo=NEW_YORK), "9999-12-31"),
        (datetime.max.replace(tzinfo=UTC), "9999-12-31"),
        (datetime.min.replace(tzinfo=TOKYO), "0001-01-01"),
    ],
)
def test_any_eta_is_shown(client, settings, eta, shown):
    settings.TIME_ZONE = "Asia/Tokyo" if eta.year > 1 else "America/New_York"
    (row,) = store_messages("sent", eta_us=to_us(eta))

    for url in (LIST, f"{LIST}?q=status:scheduled", f"{LIST}?format=csv", ADMIN):
        assert client.get(url).status_code == 200
    for url in (LIST + task_path(row.task_id), f"{ADMIN}{row.pk}/change/"):
        assert shown in client.get(url).text


@pytest.mark.parametrize("task_id", ["order\x1b[2J", "order\n7"])
def test_task_whose_id_has_a_control_character_has_a_page(client, task_id):
    store_messages("sent", task_id=task_id)

    assert client.get(LIST + task_path(task_id)).status_code == 200
    assert is_topic_name(f"celery-task:{task_id}")
    assert client.get(LIST + task_path("order\0")).status_code == 404
    assert not is_topic_name("celery-task:order\0")


def test_command_escapes_names(capsys):
    store_messages("sent", queue="mail\nforged\x1b[2J")
    call_command("concord", "celery-tasks", "--state=waiting")

    _heading, line = capsys.readouterr().out.splitlines()
    assert r"mail\nforged\x1b[2J" in line
