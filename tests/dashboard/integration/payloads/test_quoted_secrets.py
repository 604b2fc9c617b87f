"""A secret that is passed by position, or that an error quotes without its key, stays hidden."""

import secrets
from contextlib import suppress

import pytest
from django.core.management import call_command

from coordination import TransactionAborted, distributed_transaction, participant, queue
from coordination.django_tasks import report_progress, task_options
from coordination.django_tasks.framework import task
from coordination.django_tasks.tables import TaskRow
from coordination.queues.client import acknowledgements
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.execution.attempt_runner import AttemptRunner
from coordination.queues.client.handlers import FunctionHandler
from coordination.transactions.stores.tables import Transaction
from dashboard.format.links import message_url, queue_url
from tests.support.dashboard.secret_scene import crawl
from tests.support.dashboard.task_results import store_tasks
from tests.support.dashboard.users import make_user, signed_in
from tests.support.databases import WITH_LEDGERS
from tests.support.django_tasks.task_queues import run_all_tasks
from tests.support.queues.consumption import one

pytestmark = WITH_LEDGERS

SECRET = "plum" + secrets.token_hex(6)


@task_options(max_attempts=2)
@task(takes_context=True)
def open_mailbox(context, user, password):
    report_progress(1, 2, note=f"trying {password}")
    try:
        raise KeyError(password)
    except KeyError as error:
        raise ValueError(f"{user} is refused with {password!r}") from error


@task
def echo_token(token):
    return {"used": token}


@participant("test.quoted.charge", using="bank_a")
def charge(ctx, card, votes):
    if votes:
        ctx.vote_no(f"declined {card}")
    raise ValueError(f"declined {card}")


@pytest.fixture
def client():
    return signed_in(make_user("vera", "view_dashboard", is_staff=True))


def leaks(pages):
    return [address for address, text in pages.items() if SECRET in text]


def own_logs(caplog):
    own = (record for record in caplog.records if record.name.startswith("coordination"))
    return "".join(map(caplog.handler.format, own))


def test_djangos_task_shows_no_secret_and_confirms_no_guess(client, database, name, caplog):
    failed = open_mailbox.using(queue_name=name).enqueue("ann", SECRET)
    echoed = echo_token.using(queue_name=name).enqueue(SECRET)
    run_all_tasks(database, database.queue(name))
    waiting = open_mailbox.using(queue_name=name).enqueue("ann", SECRET)
    call_command("concord", "observe", "--once")
    ids = (failed.id, echoed.id, waiting.id)
    starts = [
        *(f"/task-results/{id_}/" for id_ in ids),
        *(f"/admin/coordination/taskrow/{id_}/change/" for id_ in ids),
        *(message_url(database.store, id_) for id_ in ids),
        f"/feed.json?topic=task:{failed.id}",
    ]

    pages = crawl(client, "/task-results/", *starts)

    assert leaks(pages) == []
    assert all(
        "ann is refused" in pages[each] for each in ("/task-results/", *starts[:4:3], starts[6])
    )
    for text, count in ("ann", 2), (SECRET[:8], 0):
        assert len(client.get("/task-results/", {"q": text}).context["rows"]) == count
    assert ("ann is refused" in own_logs(caplog), SECRET in own_logs(caplog)) == (True, False)
    failed.refresh()
    assert SECRET in failed.errors[0].traceback
    revealer = signed_in(make_user("rita", "view_dashboard", "view_payload"))
    form = {"name": failed.id, "reason": "see incident OPS-4410"}
    assert f"refused with &#x27;{SECRET}" in revealer.post("/reveal/task", form).text


@pytest.mark.parametrize("padding", ["", "x" * 30_000], ids=["short", "long"])
def test_removed_tasks_positional_arguments_are_hidden(client, database, padding):
    errors = [{"exception_class_path": "builtins.OSError", "traceback": f"OSError: no {SECRET}"}]
    (task_id,) = store_tasks("failed", 1, task="gone.task", errors=errors)
    TaskRow.objects.update(call=TaskRow.objects.get().call | {"args": [padding, SECRET]})

    for address in "/task-results/", f"/task-results/{task_id}/":
        page = client.get(address).text
        assert ("OSError: no [redacted]" in page, SECRET in page) == (True, False)


def test_messages_error_does_not_quote_its_secret(client, name):
    letters = queue(name, using="redis", max_attempts=1)
    ids = [letters.publish({"password": SECRET}) for _ in range(2)]

    def handle(delivery):
        raise ValueError(f"refused {delivery.body.pop('password')}")

    one(letters).reject(error=f"refused {SECRET}")
    outcome = AttemptRunner(FunctionHandler(handle, atomic=None)).run(HandlerAttempt(one(letters)))
    acknowledgements.settle(letters.store, letters.declared, [outcome])
    call_command("concord", "observe", "--once")
    starts = [message_url("redis", str(id_)) for id_ in ids]

    pages = crawl(client, *starts, queue_url("redis", name))

    assert leaks(pages) == []
    assert all("refused [redacted]" in pages[start] for start in starts)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("votes", [False, True])
def test_participants_error_does_not_quote_its_secret(client, votes):
    with suppress(TransactionAborted), distributed_transaction("pay") as tx:
        tx.enlist("test.quoted.charge", card=SECRET, votes=votes)
    callback = {"task": "other.notify", "args": [SECRET], "kwargs": {}, "options": {}}
    Transaction.objects.filter(gid=tx.gid).update(then_signature=callback)
    call_command("concord", "observe", "--once")
    starts = [f"/transactions/{tx.gid}/", f"/admin/coordination/transaction/{tx.gid}/change/"]

    pages = {start: client.get(start).text for start in [*starts, "/transactions/"]}

    assert leaks(pages) == []
    assert all("declined [redacted]" in pages[start] for start in starts)
