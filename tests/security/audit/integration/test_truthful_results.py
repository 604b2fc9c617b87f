"""An action's message, audit log entry and exit status agree with what it has changed."""

import re
import secrets

import pytest
from django.contrib.messages import ERROR, INFO, SUCCESS, WARNING
from django.core.cache import caches
from django.core.management import CommandError, call_command

from coordination import distributed_transaction, lock, queue
from coordination.django_tasks.tables import TaskRow
from dashboard.format.links import queue_url
from tests.support.admin_forms import submit_confirmation
from tests.support.audit_log import outcomes
from tests.support.caches.audit import entry
from tests.support.dashboard import caches as cache_records
from tests.support.dashboard import counters, locks, queues
from tests.support.dashboard.task_results import scheduled
from tests.support.dashboard.users import make_user, signed_in
from tests.support.databases import ALIASES
from tests.support.shop.fixtures import row

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)
REASON = "the nightly import went wrong"


@pytest.fixture
def client():
    return signed_in(make_user("otto", is_staff=True, is_superuser=True))


def in_admin(client, model, action, key, **fields):
    url = f"/admin/coordination/{model}/"
    page = client.post(url, {"action": action, "_selected_action": key})
    return submit_confirmation(client, url, page.text, reason=REASON, **fields)


def shown(response):
    (message,) = response.context["messages"]
    return message.level, str(message)


def cell(response, column):
    return re.search(rf'class="field-{column}[^>]*>(?:<[^>]+>)*([^<]*)', response.text)[1]


@pytest.fixture
def rejected_write(shop, settings):
    options = {"SOURCE": "tests.support.shop.sources.Products"}
    stock = entry(BACKEND="coordination.caches.WriteBackCache", OPTIONS=options)
    settings.CACHES = {**settings.CACHES, "stock": stock}
    cache_records.record("stock", policy="write-back")
    caches["stock"].set_many({"product:1": row(), "product:2": row(name=None)})
    yield
    caches["stock"].tiers.close()


def test_flush_reports_a_rejected_write(client, rejected_write):
    level, text = shown(in_admin(client, "cacherecord", "flush", "stock"))

    assert level == WARNING
    assert "1 write is not in the database" in text
    assert "All earlier writes" not in text
    (recorded,) = outcomes()
    assert recorded.status == "partly_done"
    assert {"is_complete": False, "changed": 1, "remaining": 1}.items() <= recorded.after.items()


def test_flush_command_fails_for_a_rejected_write(rejected_write):
    with pytest.raises(CommandError, match="1 remaining") as raised:
        call_command("concord", "flush", "--once", "stock")

    assert raised.value.returncode == 1


def test_cancelling_a_finished_task_is_not_done(client, database, name):
    (task_id,) = scheduled(name, "spring-sale")
    TaskRow.objects.filter(pk=task_id).update(status="SUCCESSFUL")

    page = client.post("/task-results/cancel", {"ids": task_id, "reason": REASON}, follow=True)

    assert '<div class="note" data-s="wait" role="status">' in page.text
    assert [each.status for each in outcomes()] == ["nothing_to_do"]
    assert "Nothing to do" in client.get("/interventions/").text


def test_commit_of_an_aborted_transaction_is_refused(client, capsys):
    tx = distributed_transaction("stuck", deadline=600, wait=False)
    tx.enlist("bank.a.deposit", account=2, cents=1)
    tx.submit()
    call_command("concord", "resolve", tx.gid, "--abort", "--reason", REASON)
    call_command("concord", "resolve", tx.gid, "--abort", "--reason", REASON)

    with pytest.raises(CommandError, match="already aborted") as raised:
        call_command("concord", "resolve", tx.gid, "--commit", "--reason", REASON)
    level, _text = shown(in_admin(client, "transaction", "commit_in_doubt", tx.gid))

    assert (raised.value.returncode, level) == (2, ERROR)
    assert [each.status for each in outcomes()] == ["done", "nothing_to_do", "refused", "refused"]


def test_resuming_a_running_queue_is_not_green(client):
    mails = queue(f"mails:{secrets.token_hex(4)}", using="redis")
    queues.record(mails.name)

    def post(action, **fields):
        url = queue_url("redis", mails.name, route=f"queue-{action}")
        return shown(client.post(url, {"reason": REASON, **fields}, follow=True))[0]

    assert [post("pause", consuming="1"), post("resume"), post("resume")] == [
        SUCCESS,
        SUCCESS,
        INFO,
    ]
    assert [each.status for each in outcomes()] == ["done", "done", "nothing_to_do"]


def test_admin_list_shows_an_adjusted_counter(client):
    counters.count("stock", 105)

    page = in_admin(client, "counterrecord", "adjust", "database stock", amount="-3")

    assert "The value is now 102" in shown(page)[1]
    assert cell(page, "value") == "102"


def test_admin_list_shows_a_redriven_queue(client):
    mails = queue(f"mails:{secrets.token_hex(4)}", using="redis")
    mails.publish_many(range(2))
    for delivery in mails.reserve(batch=2):
        delivery.reject(error="550 no such user")
    record = queues.record(mails.name, dead=2, acked=0, died=0, events=0)

    page = in_admin(client, "queuerecord", "redrive", record.pk)

    assert (cell(page, "ready"), cell(page, "dead")) == ("2", "0")


def test_admin_list_shows_a_forced_lock_as_free(client):
    ledger = f"ledger:{secrets.token_hex(4)}"
    grant = lock(ledger, using="redis", renew=False).acquire()
    locks.save(held := locks.record(ledger, holders=[locks.held("web-1", grant.token)]))

    page = in_admin(client, "lockrecord", "force_release", held.pk)

    assert "Force-released" in shown(page)[1]
    assert "web-1" not in cell(page, "owner")
