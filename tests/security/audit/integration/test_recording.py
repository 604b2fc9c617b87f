"""The intent is durable before the action, and the result follows it."""

import signal
import subprocess
import sys
from contextlib import suppress
from uuid import uuid4

import pytest
from django.core.management import CommandError, call_command
from django.db import connection, transaction

from coordination import counter, lock, queue
from coordination.exceptions import (
    InvalidArgument,
    NotOwner,
    NotPermitted,
    OutcomeUnknown,
    StoreUnavailable,
)
from coordination.locks import operations as lock_operations
from coordination.queues import selection
from coordination.queues.bulk.tables import BulkAction
from coordination.queues.operations import QueueRef
from coordination.security.audit import repository
from coordination.security.audit.actions import Action
from coordination.security.audit.api import intervention, origin, record_refusal, system_user
from coordination.security.audit.tables import AuditEntry
from coordination.security.audit.verification import verify
from tests.support.audit_log import WHO, outcomes, pausing

pytestmark = pytest.mark.django_db(transaction=True)

KILLED = """
import os, django
django.setup()
from tests.support.audit_log import pausing
with pausing():
    os.kill(os.getpid(), 9)
"""


def test_intent_is_durable_before_the_action_and_survives_a_rollback():
    with suppress(KeyError), transaction.atomic():
        with origin("admin", address="192.0.2.7"), pausing(before={"paused": False}) as record:
            assert repository.read_end().last_number == 1
            record.after = {"paused": True}
        raise KeyError

    (result,) = outcomes()
    assert (result.status, result.actor, result.reason) == ("done", *WHO.values())
    assert (result.entry_point, result.address) == ("admin", "192.0.2.7")
    assert (result.before, result.after) == ({"paused": False}, {"paused": True})


@pytest.mark.parametrize(
    ("error", "status", "text"),
    [
        (NotOwner("changed"), "refused", "NotOwner: changed"),
        (StoreUnavailable("down"), "failed", "StoreUnavailable: down"),
        (OutcomeUnknown("no reply"), "unknown", "OutcomeUnknown: no reply"),
        (ValueError("a payload"), "unknown", "ValueError"),
    ],
)
def test_error_is_recorded_and_raised(error, status, text):
    with pytest.raises(type(error)), pausing():
        raise error

    assert [(each.status, each.error) for each in outcomes()] == [(status, text)]


def test_killed_process_leaves_an_intent_without_a_result(process_environment):
    done = subprocess.run([sys.executable, "-c", KILLED], env=process_environment, check=False)

    assert done.returncode == -signal.SIGKILL
    assert [each.status for each in outcomes()] == ["started"]
    assert verify().problems == ()


def test_log_works_through_pgbouncer(pool):
    with pausing():
        pass

    assert (verify().entries, verify().problems) == (2, ())


def block_the_log():
    connection.cursor().execute("LOCK concord_audit_entry")


def test_action_is_refused_if_the_log_does_not_respond(monkeypatch):
    monkeypatch.setattr(repository, "DEADLINE_MS", 200)
    with transaction.atomic():
        block_the_log()
        with pytest.raises(StoreUnavailable, match="audit log"), pausing():
            pytest.fail("the action ran")


def test_lost_result_does_not_hide_the_outcome(monkeypatch, caplog):
    with transaction.atomic(), pausing():
        monkeypatch.setattr(repository, "DEADLINE_MS", 200)
        block_the_log()

    assert [each.status for each in outcomes()] == ["started"]
    assert "Not in the audit log: done: pause_queue" in caplog.text


def test_revoke_without_an_actor_is_not_an_intervention(settings):
    settings.COORDINATION = settings.COORDINATION | {"READ_ONLY": True}
    name = uuid4().hex

    with lock(name):
        assert lock.request_revoke(name) == 1

    assert list(outcomes()) == []


def test_read_only_refuses_every_action_but_viewing(settings):
    settings.COORDINATION = settings.COORDINATION | {"READ_ONLY": True}
    ran = []
    for action in Action:
        with suppress(NotPermitted), intervention(action, object="lock", name="a", **WHO):
            ran.append(action)

    assert ran == [Action.VIEW_PAYLOAD]
    refused = {each.action for each in outcomes() if each.status == "refused"}
    assert refused == set(Action) - {Action.VIEW_PAYLOAD}


def test_values_that_postgresql_would_change_keep_the_chain_intact():
    odd = {"float": 1e22, "nan": float("nan"), "\x00": "\ud800", 7: [b"x", 2**200, {"é": None}]}
    with pausing(uuid4(), actor="a\x00\udc00", reason=["no", "text"], before=odd):
        pass
    record_refusal(Action.PURGE_QUEUE, object="queue", name=None, cause="no permission", **WHO)

    assert (verify().entries, verify().problems) == (3, ())


def test_force_release_is_recorded_once_and_so_are_its_refusals():
    name = f"order:{uuid4().hex}"
    token = lock(name, using="redis", renew=False).acquire().token
    shown = lock_operations.ExpectedLockState(
        kind="lock", name=name, store="redis", tokens=frozenset({token})
    )

    with pytest.raises(InvalidArgument):
        lock_operations.force_release(shown, actor="alice", reason="short")
    lock_operations.force_release(shown, **WHO)
    with pytest.raises(NotOwner):
        lock_operations.force_release(shown, **WHO)
    lock.force_release(name, **WHO)

    _, done, _, direct = entries = outcomes()
    assert [each.status for each in entries] == ["refused", "done", "refused", "nothing_to_do"]
    assert (done.before["tokens"], done.after) == ([token], {"released_tokens": [token]})
    assert (direct.entry_point, direct.before) == ("python", {"store": "redis", "kind": "lock"})


def test_counter_adjustment_records_both_values():
    stock = counter(f"stock:{uuid4().hex}", using="redis")
    stock.add(5)
    stock.adjust(2, **WHO)

    (result,) = outcomes()
    assert (result.before["value"], result.after["value"]) == (5, 7)


def test_queue_method_is_an_intervention_only_with_an_actor():
    mail = queue(f"mail-{uuid4().hex}", using="redis")
    mail.publish_many([1, 2, 3])
    mail.purge(limit=1)
    mail.move(f"{mail.name}-old", **WHO)
    mail.resume(**WHO)

    moved, resumed = outcomes()
    assert (moved.before["to"], moved.after) == (f"{mail.name}-old", {"messages": 2})
    assert (moved.action, resumed.action) == ("move_queue", "resume_queue")


@pytest.mark.parametrize("by_id", [False, True])
def test_redrive_is_one_intervention_without_payloads(by_id):
    mail = queue(f"mail-{uuid4().hex}", using="redis")
    mail.publish_many(["marker"] * 3)
    mail.reject(mail.reserve(batch=3))
    ref = QueueRef(store="redis", name=mail.declared.dead_letter)
    ids = tuple(each.id for each in ref.queue.peek()) if by_id else ()
    chosen = selection.Selection(queue=ref, dead_letters=True, ids=ids)
    shown = selection.preview(chosen, BulkAction.REDRIVE)

    selection.apply(shown.selection, BulkAction.REDRIVE, op=uuid4().hex, at_most=3, **WHO)

    (result,) = outcomes()
    assert (result.action, result.after["messages"]) == ("redrive_queue", 3)
    assert "marker" not in str(list(AuditEntry.objects.values()))


def test_commands_record_the_system_user_and_their_refusals(monkeypatch):
    monkeypatch.setenv("SSH_CLIENT", "192.0.2.7 50000 22")
    call_command("concord", "resolve", "--retry-all", "--reason", WHO["reason"])
    with pytest.raises(CommandError):
        call_command("concord", "resolve", "some-gid", "--abort")
    with pytest.raises(CommandError):
        call_command("concord", "move", "lock", "*", "--to", "redis", "--from", "redis")

    assert [(each.action, each.status) for each in outcomes()] == [
        ("retry_all_transactions", "nothing_to_do"),
        ("resolve_transaction", "refused"),
        ("move_locks", "refused"),
    ]
    for each in outcomes():
        assert (each.entry_point, each.actor) == ("command", system_user())
        assert "ssh from 192.0.2.7" in each.address
