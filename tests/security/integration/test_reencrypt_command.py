"""`concord reencrypt`: rewriting, the verdict on each key, resuming and the exit status."""

import secrets
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from celery import signature
from django.core.management.base import CommandError
from django.db import connections

from coordination import TransactionAborted, distributed_transaction, optimistic, queue
from coordination.locks import task_handlers
from coordination.management.subcommands import reencrypt as command
from coordination.queues import tasks as queue_tasks
from coordination.runtime import shutdown
from coordination.security import column_scan, encryption
from coordination.transactions import reencryption
from coordination.transactions.execution import action_runner
from coordination.transactions.stores.backends import store
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.databases import ALIASES, WITH_LEDGERS
from tests.support.queues.consumption import drained, one
from tests.support.security import dumps
from tests.support.security.key_rotation import reencrypt
from tests.support.security.secret_participants import callback, received
from tests.support.transactions import ledger
from tests.support.transactions.recovery import begun, sweep, work_off
from tests.support.waiting import until

pytestmark = [*WITH_LEDGERS, pytest.mark.usefixtures("empty_stores")]

SECRET = "hunter2"
NOT_NEEDED = "Key 'old' is no longer needed."


@pytest.fixture
def stored(use_keys, settings):
    """Store values with the old key in every column of transactions and continuations."""
    settings.COORDINATION = settings.COORDINATION | {"CONTINUATIONS": ["test.*"]}
    use_keys("old")
    with distributed_transaction("secret", then=callback(SECRET)) as tx:
        tx.enlist("test.secret.xa", secret=SECRET)
        tx.enlist("test.secret.outer", secret=SECRET)
    task = signature("test.secret.callback", [SECRET])
    task_handlers.run_locked("secret", task, op_id="1", on_timeout=task, wait=60)
    use_keys("new", "old")


def is_in_postgresql(text):
    return text.encode() in dumps.of_postgresql(*ALIASES)


def test_dry_run_only_counts(stored):
    before = dumps.of_postgresql(*ALIASES)
    status, output = reencrypt("--dry-run")

    # Three branches and their events, `then`, a witness, a barrier and a continuation's two tasks
    assert (status, "Key 'old' is still needed by 11 values." in output) == (1, True)
    assert dumps.of_postgresql(*ALIASES) == before


def test_values_are_rotated_decrypted_and_encrypted_again(stored, use_keys):
    status, output = reencrypt()
    assert (status, NOT_NEEDED in output, is_in_postgresql("1:old:")) == (0, True, False)

    use_keys("new", ENCRYPT=False)
    status, output = reencrypt()
    assert (status, "Key 'new' is no longer needed." in output) == (0, True)
    assert not is_in_postgresql(encryption.JSON_MARKER)

    use_keys("new")
    assert (reencrypt("--dry-run")[0], is_in_postgresql(SECRET)) == (1, True)
    assert (reencrypt()[0], is_in_postgresql(SECRET)) == (0, False)


def test_values_of_a_missing_key_are_kept_and_reported(stored, use_keys):
    use_keys("new")
    status, output = reencrypt()
    assert (status, "needed by 11 values, but is missing from KEYS" in output) == (1, True)

    use_keys("new", "old")
    assert reencrypt()[0] == 0


@pytest.mark.parametrize("signing", [{}, {"SIGNING": {"KEYS": {"1": "s" * 32}}}])
def test_key_inside_a_stored_signature_is_still_needed(use_keys, settings, signing):
    settings.COORDINATION = settings.COORDINATION | signing
    use_keys("old")
    chain = callback(SECRET) | queue_tasks.publish.si("q", 1, op_id="1")
    with distributed_transaction("secret", then=chain) as tx:
        tx.enlist("test.a.add", cents=1)
    use_keys("new", "old")
    status, output = reencrypt()

    assert (status, "Key 'old' is still needed by 1 values." in output) == (1, True)


def test_damaged_value_prevents_a_verdict(stored):
    Branch.objects.filter(seq=1).update(args={encryption.JSON_MARKER: "damaged"})
    status, output = reencrypt()

    assert (status, NOT_NEEDED in output) == (1, False)
    assert "1 values could not be decrypted" in output


def test_prepared_branch_prevents_a_verdict(use_keys, monkeypatch):
    monkeypatch.setattr(reencryption, "PREPARED_WAIT_S", 0.1)
    use_keys("old")
    gid = begun([("test.secret.xa", {"secret": SECRET}), ("test.b.add", {"cents": 1})])
    action_runner.prepare_branch(*store().claim(gid, [1]))
    use_keys("new", "old")
    status, output = reencrypt()

    assert (status, NOT_NEEDED in output) == (1, False)
    assert "1 values could not be inspected" in output


def test_unreachable_store_prevents_a_verdict_but_not_the_other_stores(stored, settings):
    with socket.socket() as not_listening:
        not_listening.bind(("127.0.0.1", 0))
        location = f"redis://127.0.0.1:{not_listening.getsockname()[1]}/0"
        down = {"BACKEND": "redis", "LOCATION": location, "OPTIONS": {"DEADLINE": 0.1}}
        stores = settings.COORDINATION["STORES"] | {"down": down}
        settings.COORDINATION = settings.COORDINATION | {"STORES": stores}
        status, output = reencrypt()

    assert (status, NOT_NEEDED in output, is_in_postgresql("1:old:")) == (2, False, False)
    assert "store down: could not be scanned" in output


def test_interrupted_run_resumes_at_its_checkpoint(stored, monkeypatch, tmp_path):
    checkpoint, stop, cursors = tmp_path / "progress", threading.Event(), []
    scan = column_scan.EncryptedColumn.scan

    def interrupted_scan(column, cursor, rewrite):
        cursors.append(cursor)
        stop.set()
        return scan(column, cursor, rewrite)

    monkeypatch.setattr(column_scan, "BATCH_ROWS", 2)
    monkeypatch.setattr(column_scan.EncryptedColumn, "scan", interrupted_scan)
    with monkeypatch.context() as patch:
        patch.setattr(command, "stop_on_signal", lambda: shutdown.stop_on_signal(stop))
        status, output = reencrypt("--checkpoint", checkpoint)
    assert (status, NOT_NEEDED in output, "interrupted" in output) == (2, False, True)
    with pytest.raises(CommandError, match="Delete it to start again"):
        reencrypt("--checkpoint", checkpoint, "--dry-run")

    status, output = reencrypt("--checkpoint", checkpoint)
    assert (status, NOT_NEEDED in output, "Rewrote 11 values" in output) == (0, True, True)
    assert cursors[:2] == [None, str(Branch.objects.get(seq=2).pk)]
    assert not checkpoint.exists()


def test_bad_input_is_rejected_and_nothing_is_overwritten(use_keys, tmp_path):
    use_keys()
    with pytest.raises(CommandError, match="is not set"):
        reencrypt()
    use_keys("new")
    with pytest.raises(CommandError, match="must name a writable file"):
        reencrypt("--checkpoint", tmp_path / "missing" / "progress")
    (notes := tmp_path / "notes").write_text("my notes")
    with pytest.raises(CommandError, match="is not a checkpoint"):
        reencrypt("--checkpoint", notes)
    assert notes.read_text() == "my notes"


def run_orders(done, stop):
    """Commit transactions that move money and publish a message, until `stop` is set."""
    try:
        while not stop.is_set():
            order = secrets.token_hex(8)
            with distributed_transaction("order", deadline=600, key=order) as tx:
                tx.enlist("test.a.add", cents=1)
                tx.enlist("test.secret.tcc", secret=order)
                tx.publish("orders", order, using="redis")
            queue("orders", using="database").publish(order)
            optimistic.run(lambda it: it.set((it.value or 0) + 1), "orders", retries=100)
            done.append(order)
    finally:
        connections.close_all()


def test_keys_rotate_under_load_and_nothing_is_lost(use_keys):
    received.clear()
    use_keys("old")
    # Their caller died, and workers run them only after the old key is gone.
    waiting = [f"waiting {number}" for number in range(3)]
    for order in waiting:
        begun([("test.secret.tcc", {"secret": order})], deadline_ms=600_000)
    stop, done = threading.Event(), ([], [])

    def deploy(*keys):
        use_keys(*keys)
        before = [len(orders) for orders in done]
        until(
            lambda: (
                any(thread.done() for thread in threads)
                or all(len(orders) > count + 2 for orders, count in zip(done, before, strict=True))
            ),
            "every thread uses the new settings",
            within_s=120,
        )

    with ThreadPoolExecutor(len(done)) as pool:
        threads = [pool.submit(run_orders, orders, stop) for orders in done]
        try:
            deploy("old")
            deploy("old", "new")
            deploy("new", "old")
            status, output = reencrypt()
            deploy("new")
        finally:
            stop.set()
    for thread in threads:
        thread.result()
    assert (status, NOT_NEEDED in output) == (0, True), output
    for _ in range(3):
        sweep()
        work_off()

    orders = sorted(done[0] + done[1])
    assert set(Transaction.objects.values_list("outcome", "unfinished")) == {("committed", 0)}
    assert sorted(order for step, order in received if step == "confirm") == orders + waiting
    assert ledger.amount("bank_a") == 100 + len(orders)
    assert optimistic.run(lambda it: it.value, "orders") == len(orders)
    for using in ("redis", "database"):
        assert sorted(message.body for message in drained(queue("orders", using=using))) == orders
    assert reencrypt("--dry-run")[0] == 0


def test_reason_of_a_no_vote_is_named_instead_of_denied(use_keys):
    with pytest.raises(TransactionAborted), distributed_transaction("no", deadline=60) as tx:
        tx.enlist("test.secret.refusing", secret=SECRET)
    use_keys("new")
    status, output = reencrypt()

    assert (status, output.splitlines()[-1]) == (0, "No other clear text was found.")
    assert "concord_branch.reason" in output.splitlines()[-2]
    assert Branch.objects.get().reason == "out of stock"


def test_clear_error_of_an_encrypted_message_is_counted(use_keys):
    use_keys("new")
    queue("q", using="database").publish(1)
    use_keys("new", ENCRYPT=False)
    one(queue("q", using="database")).reject(error=SECRET)
    use_keys("new")

    assert "\n2 values are in clear text." in reencrypt("--dry-run")[1]  # the row and its event
