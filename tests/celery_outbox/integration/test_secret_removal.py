"""Without ENCRYPTION, a task that has ended keeps no hidden value, and is never sent again."""

import enum
import secrets
from datetime import UTC, datetime

import pytest
from celery import signals
from django.core.management import CommandError, call_command
from django.db import transaction
from kombu import serialization

from coordination.celery_outbox import row_changes, stored_failures
from coordination.celery_outbox.core.states import RESENDS_MAX
from coordination.celery_outbox.operator.arguments import masked_line
from coordination.celery_outbox.operator.failures import error_line_of, read_traceback
from coordination.celery_outbox.stored_failures import StoredFailure
from tests.support.celery_outbox.stopped_clocks import named, row, rows
from tests.support.dashboard.users import make_user, signed_in
from tests.support.databases import ALIASES
from tests.support.security.key_rotation import KEYS

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

SECRET = "plum" + secrets.token_hex(6)
MASKED_LINE = '"ann", "[redacted]"'


class Plan(enum.StrEnum):
    PAID = "paid"


def login(user, password=None, options=None):
    raise ValueError(f"{user} is refused with {password!r} {(options or {}).pop('token', '')}")


def store(value):
    raise ValueError(f"cannot store {value}")


def use(result, token):
    pass


@pytest.fixture
def tasks(shop, monkeypatch):
    monkeypatch.setattr(serialization.registry, "_disabled_content_types", set())
    shop.app.conf.accept_content = ["json", "pickle"]
    return {
        each.__name__: shop.task(each, name=f"shop.{each.__name__}") for each in (login, store, use)
    }


def send(signature, **options):
    with transaction.atomic():
        signature.apply_async(task_id="task", **options)


def start(worker):
    worker.flush()
    worker.receive()
    worker.settle()
    return worker.jobs["task"]


def fail(worker):
    start(worker).finish()
    worker.settle()


def has_secret():
    values = (value for stored in rows().values_list() for value in stored)
    data = (bytes(each) if isinstance(each, memoryview) else each for each in values)
    return any(SECRET in repr(each) for each in data)


CALLS = {
    "position": lambda t: t["login"].s("ann", SECRET),
    "keyword": lambda t: t["login"].s("ann", password=SECRET),
    "popped by the task": lambda t: t["login"].s("ann", options={"token": SECRET}),
    "repeated": lambda t: t["login"].s(f"ann:{SECRET}@mail", SECRET),
    "text": lambda t: t["store"].s(f"https://mail/?token={SECRET}"),
    "argsrepr": lambda t: t["store"].s(SECRET).set(argsrepr="(hidden)"),
    "header": lambda t: t["store"].s(1).set(headers={"authorization": SECRET}),
    "link": lambda t: t["store"].s(1).set(link=t["use"].s(SECRET)),
    "chain": lambda t: t["store"].s(1).set(chain=[t["use"].s(SECRET)]),
    "errback": lambda t: t["store"].s(1).set(link_error=t["use"].si(1, SECRET)),
    "pickle": lambda t: t["login"].s("ann", SECRET).set(serializer="pickle"),
    "pickled link": lambda t: t["store"].s(1).set(link=t["use"].s(SECRET), serializer="pickle"),
}


@pytest.mark.parametrize("kind", CALLS)
def test_failed_task_keeps_no_secret_and_is_not_sent_again(worker, tasks, kind):
    send(CALLS[kind](tasks))
    assert has_secret()
    assert SECRET not in masked_line(row("task"))

    fail(worker)

    assert (row("task").state, has_secret()) == ("failed", False)
    assert error_line_of(row("task")).startswith(("ValueError: ann", "ValueError: cannot store"))
    assert row_changes.send_again(rows("task")) == 0


def test_arguments_that_a_receiver_hides_are_removed(worker, tasks):
    def censor(headers, **_):
        headers["argsrepr"] = "(censored)"

    signals.before_task_publish.connect(censor)
    try:
        send(tasks["store"].s(SECRET))
    finally:
        signals.before_task_publish.disconnect(censor)
    fail(worker)

    assert (masked_line(row("task")), has_secret()) == ("(censored)", False)


@pytest.mark.parametrize(
    "call",
    [
        lambda t: t["login"].s("ann", None),
        lambda t: t["store"].s([Plan.PAID, datetime.now(UTC)]),
        lambda t: t["store"].s(4711).set(argsrepr="order 4711"),
        lambda t: t["store"].s({1, 2}).set(serializer="pickle"),
        lambda t: t["store"].s(1).set(link=t["store"].app.signature("other.service", [4711])),
    ],
)
def test_failed_task_that_hides_nothing_is_sent_again(worker, tasks, call):
    send(call(tasks))
    fail(worker)

    assert row_changes.send_again(rows("task")) == 1


@pytest.mark.parametrize(
    ("argument", "options", "is_kept"),
    [(Plan.PAID, {}, True), (SECRET, {"argsrepr": "(hidden)"}, False)],
    ids=["nothing", "argsrepr"],
)
def test_retry_hides_what_its_first_call_did(worker, shop, argument, options, is_kept):
    @shop.task(name="shop.flaky", bind=True, max_retries=1)
    def flaky(self, value):
        raise self.retry(exc=ValueError(value), countdown=0)

    send(flaky.s(argument), **options)
    fail(worker)
    fail(worker)

    assert sorted(rows().values_list("state", flat=True)) == ["failed", "retried"]
    assert not has_secret()
    assert row_changes.send_again(rows("task")) == is_kept


def kill(worker, _outbox):
    job = start(worker)
    job.accept()
    job.die()


def time_out(worker, _outbox):
    job = start(worker)
    job.accept()
    job.time_out(soft=False)


def fall_silent(_worker, outbox):
    rows().update(state="running", starts=1, due_us=0)
    outbox.sweep_twice()


def vanish(_worker, outbox):
    rows().update(losses=RESENDS_MAX, created_us=outbox.clocks.now_us)
    outbox.lose_data()
    outbox.sweep_twice()


def be_unknown(worker, _outbox):
    signals.task_unknown.send(sender=None, message=worker.take())


@pytest.mark.parametrize(
    ("end", "state"),
    [
        (kill, "lost"),
        (time_out, "failed"),
        (fall_silent, "lost"),
        (vanish, "lost"),
        (be_unknown, "lost"),
    ],
)
@pytest.mark.parametrize("password", [SECRET, None], ids=["secret", "none"])
def test_every_other_ending_removes_the_secret_too(worker, outbox, tasks, end, state, password):
    send(tasks["login"].s("ann", password))
    worker.flush()

    end(worker, outbox)
    worker.settle()

    assert (row("task").state, masked_line(row("task")), has_secret()) == (
        state,
        MASKED_LINE,
        False,
    )
    assert row_changes.send_again(rows("task")) == (password is None)


def test_held_task_keeps_its_secret_until_it_is_discarded(outbox, tasks):
    send(tasks["login"].s("ann", SECRET))
    rows().update(state="held")
    assert (row_changes.send_again(rows()), has_secret()) == (1, True)

    assert (row_changes.discard(rows()), has_secret()) == (1, False)


def test_encrypted_task_is_masked_and_sent_again_whole(worker, outbox, tasks, settings):
    settings.COORDINATION = settings.COORDINATION | {"ENCRYPTION": {"KEYS": KEYS}}
    send(tasks["login"].s("ann", SECRET))
    fail(worker)

    assert row_changes.send_again(rows("task")) == 1
    traceback = read_traceback(rows().get(state="retried"))
    assert (SECRET in traceback.shown, SECRET in traceback.real) == (False, True)
    outbox.sweep()
    assert outbox.shop.waiting() == [SECRET]


def test_failure_of_release_0_9_is_masked_with_and_without_its_payload(tasks):
    send(tasks["login"].s("ann", SECRET))
    failure = StoredFailure(f"ValueError: no {SECRET}\n")
    column = stored_failures.to_column(failure, row("task").pk)
    rows().update(state="failed", error="ValueError", failure=column)
    assert error_line_of(row("task")) == "ValueError: no [redacted]"

    assert row_changes.send_again(rows()) == 1
    assert error_line_of(rows().get(state="retried")) == "ValueError: [redacted]"


def test_pages_say_why_and_no_action_sends_the_task(worker, tasks, capsys):
    send(tasks["login"].s("ann", SECRET))
    fail(worker)
    user = make_user("otto", "view_dashboard", "retry_task", "view_payload", is_staff=True)
    client = signed_in(user)
    reason = "see incident OPS-4410"
    form = {"ids": row("task").pk, "reason": reason}

    page = client.get("/celery-tasks/task/").text
    admin = client.get(f"/admin/coordination/celerymessage/{row('task').pk}/change/").text
    refusal = client.post("/celery-tasks/resend", form, follow=True).text
    arguments = ("--state=failed", "--send-again", f"--reason={reason}", "--no-input")
    with pytest.raises(CommandError, match="1 skipped"):
        call_command("concord", "celery-tasks", *arguments)

    for text in page, admin:
        assert ("cannot be sent again" in text, "set ENCRYPTION" in text) == (True, True)
        assert "ann is refused" in text
    assert "confirm-resend" not in page
    assert "Without ENCRYPTION" in refusal
    assert "Skipped 1 task" in capsys.readouterr().out
    assert (named(state="failed"), rows().count()) == (["task"], 1)
    assert len(client.get("/celery-tasks/", {"q": "ann"}).context["rows"]) == 1
