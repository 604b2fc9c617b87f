"""Queue options from `@consumer` and the settings, through deploys and rollbacks."""

import threading
from dataclasses import replace

import pytest
from django.db import transaction

from coordination import consumer, queue
from coordination.exceptions import InvalidArgument, QueueFull
from coordination.queues import declared_consumers
from coordination.queues.client import acknowledgements
from coordination.queues.core.types import Capability
from coordination.queues.stores import declaration_cache
from coordination.queues.stores.option_resolution import options_in_code
from tests.support.databases import ALIASES
from tests.support.waiting import until


@pytest.fixture
def restart(using, name, monkeypatch):
    """Return a function that makes this a new process, which has not loaded the consumer."""
    monkeypatch.setattr(declared_consumers, "_declared", {})

    def restart():
        options_in_code.pop((using, name), None)
        declaration_cache._cache.clear()

    yield restart
    restart()


@pytest.fixture
def deploy(made, using, name, restart):
    """Return a function that takes the first step of a consumer with these options."""

    def deploy(**options):
        restart()
        consumer(name, using=using, **options)(print)
        declaration_cache.share_options_in_code(made().store, made().declared, is_starting=True)
        restart()

    return deploy


def configure(settings, **queues):
    settings.COORDINATION = settings.COORDINATION | {"QUEUES": queues}


def test_consumer_applies_its_options_to_a_publishers_queue(made, using, name, restart):
    made(max_attempts=7).publish("x")
    failed = f"{name}-failed"
    stop = threading.Event()
    attempts = []

    @consumer(name, using=using, max_attempts=2, backoff=0.001, dead_letter=failed)
    def fail(message):
        attempts.append(message.attempts)
        if message.attempts == 2:
            stop.set()
        raise ValueError

    made().run(fail, stop=stop)
    restart()
    assert attempts == [1, 2]
    until(lambda: queue(failed, using=using).stats().ready == 1)
    assert made().stats().declaration.max_attempts == 2
    assert made().redrive() == 1


def test_options_are_changed_removed_and_rolled_back(made, deploy):
    first = {"max_attempts": 2, "dead_letter": None}
    for options in (first, {"max_attempts": 3}, {}, first):
        deploy(**options)
        for version in (2, 3):
            made(max_attempts=version).publish("x")
        declared = made().declared
        assert declared.max_attempts == options.get("max_attempts", 5)
        assert declared.dead_letter == options.get("dead_letter", f"{declared.name}.dlq")


@pytest.mark.django_db(transaction=True, databases=ALIASES)
@pytest.mark.parametrize("using", ["redis"], indirect=True)
def test_outbox_row_survives_a_deploy(made, deploy):
    deploy(max_attempts=2)
    with transaction.atomic():
        made(max_attempts=2).publish("x")
        deploy(max_attempts=3)
    assert made().stats().ready == 1


@pytest.mark.cases(ci=1)
def test_running_consumer_only_restores_lost_options(q, using, deploy, restart):
    def continue_old_consumer():
        restart()
        consumer(q.name, using=using, max_attempts=2)(print)
        declaration_cache.share_options_in_code(q.store, q.declared, is_starting=False)
        assert q.declared.max_attempts == 2
        restart()

    deploy(max_attempts=3)
    continue_old_consumer()
    assert q.declared.max_attempts == 3
    without_consumer = replace(q.declared.saved, consumer=None, ever_in_code=())
    q.store.save_declaration(replace(q.declared, saved=without_consumer), replace=True)
    continue_old_consumer()
    assert q.declared.max_attempts == 2


@pytest.mark.needs(Capability.MAX_LENGTH)
def test_publishers_obey_the_consumers_max_length(q, deploy):
    q.publish("x")
    deploy(max_length=1)
    with pytest.raises(QueueFull):
        q.publish("y")
    deploy()
    q.publish("y")


def test_only_unset_options_follow_the_settings(made, settings):
    made().publish("x")
    made(visibility=30).publish("y")
    made().redeclare(backoff=1)
    configure(settings, MAX_ATTEMPTS=1, VISIBILITY=9, BACKOFF=2)
    declared = made().declared
    assert (declared.max_attempts, declared.visibility_ms, declared.backoff_ms) == (1, 30_000, 1000)
    assert made().stats().declaration == declared
    assert made(visibility=30).redeclare(visibility=None).visibility_ms == 9_000


@pytest.mark.cases(ci=1)
def test_redeclared_value_applies_unless_the_code_names_the_option(made, deploy):
    deploy(max_attempts=2)
    made().redeclare(max_attempts=8)  # as after the consumer was deleted
    assert made().declared.max_attempts == 8
    deploy(max_attempts=2)
    assert made().declared.max_attempts == 2
    deploy()
    assert made().declared.max_attempts == 8


@pytest.mark.cases(ci=1, of="using")
def test_default_cap_does_not_shorten_a_chosen_backoff(q, deploy):
    deploy(backoff=3600)
    (retry,) = acknowledgements.for_nack(q.declared, ["1.x"], delay=None, error="")
    assert 1_800_000 <= retry.delay_ms <= 3_600_000


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    "options",
    [{"max_attempts": 0}, {"max_atempts": 1}, {"backoff": -1}, {"backoff": 9, "backoff_max": 8}],
)
def test_invalid_options_are_rejected(options):
    with pytest.raises(InvalidArgument, match=next(iter(options))):
        consumer("emails", **options)
