"""Arguments and results are safe to store: encrypted, rotated, and left out of a staging copy."""

import logging
import re
from io import StringIO

import pytest
from django.core.management import call_command
from django.db import transaction

from coordination import once
from coordination.celery_outbox import reencryption
from coordination.celery_outbox.tables import CeleryBroker, CeleryMessage
from coordination.exceptions import DecryptionFailed
from coordination.health.probes import value_locations
from coordination.queues.inbox.tables import InboxRecord
from coordination.security import encryption
from tests.support.celery_outbox.in_process import effects, states, sweep, write
from tests.support.security import dumps
from tests.support.security.key_rotation import reencrypt
from tests.support.supervisor.projects import ROOT
from tests.support.transactions import broker
from tests.support.transactions.ledger import execute
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

SECRET = "card-4111-1111-1111-1111-of-ada"


def leave_saved(shop, *arguments, using="default", **options):
    """Commit a task that the broker rejects, because its queue's key has another type."""
    with broker.queues() as client:
        client.set(shop.queue, "not a list")
        with transaction.atomic(using=using):
            shop.echo.apply_async(arguments, **options)
        until(CeleryMessage.objects.using(using).exclude(error="").exists)
        client.delete(shop.queue)


def charge_task(shop):
    @shop.task(name="shop.charge")
    @once
    def charge(card):
        write("charge")
        return card

    return charge


def test_no_argument_or_result_is_stored_or_logged_in_the_clear(shop, use_keys, caplog):
    caplog.set_level(logging.DEBUG, "coordination")
    use_keys("old")
    charge_task(shop).apply([SECRET]).get()
    leave_saved(shop, SECRET, kwargs={"card": SECRET}, headers={"card": SECRET})
    sweep()

    assert not dumps.contains(dumps.of_postgresql("default"), SECRET)
    own_log = [each.getMessage() for each in caplog.records if each.name.startswith("coordination")]
    assert own_log
    assert not dumps.contains("".join(own_log).encode(), SECRET)
    assert shop.run() == SECRET


def test_reencrypt_frees_the_old_key_in_every_database(shop, use_keys, empty_stores, monkeypatch):
    monkeypatch.setattr(reencryption, "PAGE_ROWS", 2)
    use_keys("old")
    charge = charge_task(shop)
    for number in range(3):
        charge.apply([SECRET], task_id=str(number))
    leave_saved(shop, "saved", using="bank_a")
    with transaction.atomic():
        for _ in range(3):
            shop.echo.delay("held")
    CeleryMessage.objects.update(state="held")

    use_keys("new", "old")
    assert "'old' is still needed by 7 values" in reencrypt("--dry-run")[1]
    status, report = reencrypt()

    assert (status, "'old' is no longer needed" in report) == (0, True), report
    use_keys("new")
    broker.clear()
    sweep()
    assert shop.waiting() == ["saved"]
    assert charge.apply(["again"], task_id="2").get() == SECRET


def test_reencrypt_does_not_bring_back_a_dropped_payload(shop, use_keys, monkeypatch):
    use_keys("old")
    with transaction.atomic():
        shop.echo.delay(SECRET)
    use_keys("new", "old")
    encrypt = encryption.encrypt_bytes

    def run_task_and_encrypt(*arguments):
        shop.run()
        return encrypt(*arguments)

    monkeypatch.setattr(encryption, "encrypt_bytes", run_task_and_encrypt)
    batch = reencryption.locations()[0].scan(None, True)

    assert (batch.rewritten, batch.by_key) == (0, {})
    assert list(CeleryMessage.objects.values_list("state", "payload")) == [("succeeded", None)]


def test_values_wait_for_a_missing_key(shop, use_keys, monkeypatch, encrypting_packages):
    monkeypatch.setattr(value_locations, "PACKAGES", encrypting_packages)
    use_keys("old")
    charge = charge_task(shop)
    charge.apply([SECRET], task_id="first")
    leave_saved(shop, SECRET)

    use_keys("new")
    sweep()
    sampled = {each.name: each for each in value_locations.list_locations()}

    for column in ("concord_celery_message.payload", "concord_inbox.result"):
        assert sampled[f"{column} in database default"].scan(None, False).by_key == {"old": 1}
    assert CeleryMessage.objects.get().error == "DecryptionFailed"
    assert isinstance(charge.apply(["again"], task_id="first").result, DecryptionFailed)
    assert effects() == ["charge"]
    use_keys("new", "old")
    sweep()
    assert shop.waiting() == [SECRET]


def test_recipe_for_staging_copies_leaves_nothing_to_send(shop):
    page = (ROOT / "docs/operations/staging-copies.md").read_text()
    (recipe,) = re.findall(r"```sql\n(.*?)```", page, re.DOTALL)
    leave_saved(shop, "production's")
    CeleryBroker.objects.create(node="production", server_id="production's", loss_us=0)

    execute("default", recipe)
    sweep()

    assert (shop.waiting(), states(), CeleryBroker.objects.count()) == ([], [], 0)


def test_dumpdata_keeps_messages_and_results(shop, use_keys, tmp_path):
    use_keys("old")
    charge = charge_task(shop)
    charge.apply(["first"], task_id="id")
    leave_saved(shop, "dumped")
    fixture = str(tmp_path / "dump.json")

    call_command("dumpdata", "coordination", output=fixture)
    CeleryMessage.objects.all().delete()
    InboxRecord.objects.all().delete()
    call_command("loaddata", fixture, stdout=StringIO())
    sweep()

    assert shop.waiting() == ["dumped"]
    assert charge.apply(["again"], task_id="id").get() == "first"


def test_flush_deletes_messages(shop):
    leave_saved(shop, "flushed")

    call_command("flush", interactive=False, reset_sequences=False, verbosity=0)

    assert states() == []
