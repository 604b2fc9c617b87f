"""`concord celery-tasks` lists, resends and discards tasks in every database."""

import io
import json

import pytest
from django.core.management import CommandError, call_command
from django.db import connections

from coordination.celery_outbox.tables import CeleryMessage
from coordination.security.audit.tables import AuditEntry
from tests.support.celery_rows import states, store_messages
from tests.support.databases import ALIASES

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

CONFIRMED = ("--reason", "see incident OPS-4410", "--no-input")


class TypingOperator(io.StringIO):
    """A terminal on which something happens before the operator answers."""

    def __init__(self, answer, meanwhile=lambda: None):
        super().__init__(answer)
        self.meanwhile = meanwhile

    def isatty(self):
        return True

    def readline(self):
        self.meanwhile()
        return super().readline()


def run(*arguments):
    call_command("concord", "celery-tasks", *arguments)


def results():
    entries = AuditEntry.objects.exclude(status="started").order_by("number")
    return [(entry.action, entry.status, entry.after.get("changed")) for entry in entries]


def test_it_lists_and_resends_the_tasks_of_every_database(capsys):
    store_messages("held", 2)
    store_messages("lost", using="bank_a", error="WorkerLostError")
    store_messages("lost", using="bank_a", node="another")
    store_messages("sent")
    with pytest.raises(SystemExit, match="1"):
        run("--json")
    listed = json.loads(capsys.readouterr().out)["tasks"]
    assert [(each["database"], each["count"]) for each in listed] == [("bank_a", 1), ("default", 2)]

    run("--send-again", *CONFIRMED)

    assert (states(), states("bank_a")) == (["saved", "saved", "sent"], ["lost", "saved"])
    assert results() == [("resend_celery_task", "done", 3)]


def test_it_discards_only_the_waiting_tasks_of_a_queue():
    for state in ("saved", "sent", "running", "held"):
        store_messages(state, using="bank_b")
    store_messages("sent", queue="other")

    run("--discard", "--state", "waiting", "--queue", "mail", *CONFIRMED)

    assert (states(), states("bank_b")) == (["sent"], ["discarded", "discarded", "held", "running"])


def test_it_changes_only_what_the_operator_has_confirmed(monkeypatch):
    resent, _other = store_messages("held", 2)
    monkeypatch.setattr("sys.stdin", TypingOperator("no\n"))
    with pytest.raises(CommandError, match="Nothing was changed"):
        run("--discard", *CONFIRMED[:2])

    def meanwhile():
        CeleryMessage.objects.filter(pk=resent.pk).update(state="sent")
        store_messages("held")

    monkeypatch.setattr("sys.stdin", TypingOperator("yes\n", meanwhile))
    with pytest.raises(CommandError, match="Partly done: 1 changed, 1 skipped"):
        run("--discard", *CONFIRMED[:2])

    assert states() == ["discarded", "held", "sent"]


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (("--discard", "--no-input"), "a reason of at least"),
        (("--discard", *CONFIRMED[:2]), "Add --no-input"),
        (("--discard", "--state", "waiting", *CONFIRMED), "Add --queue"),
        (("--send-again", "--state", "waiting", *CONFIRMED), "Use lost, held or failed"),
    ],
)
def test_an_incomplete_request_changes_nothing(arguments, error):
    store_messages("held")
    store_messages("sent")

    with pytest.raises(CommandError, match=error):
        run(*arguments)

    assert states() == ["held", "sent"]


def test_read_only_refuses_it(settings):
    store_messages("held")
    settings.COORDINATION = {**settings.COORDINATION, "READ_ONLY": True}

    with pytest.raises(CommandError, match="read-only"):
        run("--discard", *CONFIRMED)

    assert (states(), results()) == (["held"], [("discard_celery_task", "refused", None)])


def test_a_failing_database_is_named_and_stops_no_other():
    store_messages("held", using="bank_b")
    with connections["bank_a"].cursor() as cursor:
        cursor.execute("ALTER TABLE concord_celery_message RENAME error TO gone")
        try:
            with pytest.raises(CommandError, match="'bank_a'") as caught:
                run("--discard", *CONFIRMED)
        finally:
            cursor.execute("ALTER TABLE concord_celery_message RENAME gone TO error")

    assert (caught.value.returncode, states("bank_b")) == (2, ["discarded"])


def test_empty_list_names_the_states_that_it_covers(capsys):
    store_messages("failed")

    run()

    assert "only lost and held" in capsys.readouterr().out
