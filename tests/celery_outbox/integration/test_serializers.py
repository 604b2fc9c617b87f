"""The outbox and `@once` work with any serializer, and only workers run its decoder."""

import warnings
from datetime import UTC, datetime
from decimal import Decimal

import pytest
from celery import _state, chain, chord
from celery_singleton import Singleton
from celery_singleton import backends as singleton_backends
from django.contrib.auth.models import Group
from django.db import transaction
from kombu import compression
from kombu.utils import json as kombu_json

from coordination import once
from coordination.celery_outbox import row_changes
from coordination.celery_outbox.core.row_header import HEADER
from coordination.celery_outbox.core.states import DISCARDABLE
from coordination.celery_outbox.operator.arguments import masked_line
from coordination.celery_outbox.operator.failures import error_line_of
from coordination.celery_outbox.operator.interventions import change_messages
from coordination.celery_outbox.sending import discards
from coordination.celery_outbox.signals import task_cancelled
from coordination.celery_outbox.sweeper import surroundings
from coordination.celery_outbox.tables import CeleryMessage
from coordination.security.audit.actions import Action
from tests.support.celery_outbox.in_process import (
    effects,
    states,
    sweep,
    write,
)
from tests.support.celery_outbox.serializers import OWN_JSON, SEALED, Traced
from tests.support.security.key_rotation import KEYS
from tests.support.waiting import until

with warnings.catch_warnings(action="ignore"):  # its docstrings have invalid escape sequences
    from celery_once import QueueOnce
    from celery_once.backends import redis as once_redis

pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.usefixtures("as_in_production"),
]

each_serializer = pytest.mark.parametrize("serializer", [SEALED, OWN_JSON, "pickle"])
ORDER = Traced("order")


@pytest.fixture
def decoded(own_serializers):
    return own_serializers


@pytest.fixture
def site(shop, serializer, decoded, monkeypatch):
    """Make the app use and accept only one serializer."""
    shop.app.conf.update(
        task_serializer=serializer, result_serializer=serializer, accept_content=[serializer]
    )
    shop.echo.serializer = serializer
    monkeypatch.setattr(_state._tls, "current_app", shop.app)
    monkeypatch.setattr(surroundings, "projects_app", lambda: shop.app)
    return shop


@pytest.fixture
def cancelled():
    signals = []

    def receiver(task_id, args, **_):
        signals.append((task_id, args))

    task_cancelled.connect(receiver)
    yield signals
    task_cancelled.disconnect(receiver)


def take(site):
    message = site.take()
    message.accept = {message.content_type}
    return message


def all_ids():
    return list(CeleryMessage.objects.order_by("created_us").values_list("pk", flat=True))


def discard_all():
    audit = {"before": {}, "name": "all", "actor": "operator", "reason": "A test"}
    change_messages(Action.DISCARD_CELERY_TASK, {"default": all_ids()}, states=DISCARDABLE, **audit)


def shown():
    return masked_line(CeleryMessage.objects.get())


@pytest.mark.parametrize("serializer", [OWN_JSON])
def test_own_json_is_read_as_plain_json(site, decoded, cancelled):
    day = datetime(2027, 1, 5, tzinfo=UTC)
    site.echo.apply_async([7], {"password": "hunter2"}, compression="zlib")
    assert shown() == '7, password="[redacted]"'
    result = site.echo.delay(day, ORDER)

    discard_all()

    assert cancelled[1] == (result.id, [day, {"__shop_type__": "order"}])
    assert decoded == []


@each_serializer
def test_secrets_are_masked_in_the_text_that_celery_logs(site, decoded):
    site.echo.delay(7, order=ORDER, password="hunter2")

    assert "Traced(label='order')" in shown()
    assert "hunter2" not in shown()
    assert decoded == []


@pytest.mark.parametrize("serializer", ["json"])
def test_decoders_that_a_site_adds_to_json_do_not_run(site, cancelled, monkeypatch):
    calls = []
    monkeypatch.setitem(kombu_json._encoders, Traced, ("traced", lambda value: value.label))
    monkeypatch.setitem(kombu_json._decoders, "traced", calls.append)
    site.echo.apply_async((ORDER,), headers={"subject": ORDER})

    assert shown() == "(Traced(label='order'),)"
    discard_all()

    assert cancelled[0][1] == [{"__type__": "traced", "__value__": "order"}]
    assert calls == []


@pytest.mark.parametrize("serializer", ["json"])
def test_sites_own_decompression_does_not_run(site, monkeypatch):
    calls = []
    monkeypatch.setitem(compression._encoders, "application/x-own", bytes)
    monkeypatch.setitem(compression._decoders, "application/x-own", calls.append)
    site.echo.apply_async([7], compression="application/x-own")

    assert (shown(), calls) == ("[7]", [])


@pytest.mark.parametrize("serializer", [SEALED, "msgpack"])
def test_discard_cancels_the_rest_of_a_chain(site, cancelled):
    last = chain(site.echo.si(1), site.echo.si(2)).delay()

    discard_all()

    assert cancelled == [(last.parent.id, None), (last.id, None)]
    assert not [name for name in take(site).headers if "successors" in name]


@each_serializer
@pytest.mark.parametrize("reason", ["discard", "purge"])
def test_unique_tasks_are_unlocked_without_their_arguments(site, decoded, reason, monkeypatch):
    url = site.app.conf.broker_url
    site.app.conf.ONCE = {"backend": "celery_once.backends.Redis", "settings": {"url": url}}
    monkeypatch.setattr(once_redis, "redis", None)
    monkeypatch.setattr(singleton_backends, "_backend", None)

    def run(number, order):
        return number

    tasks = [
        site.task(run, name=f"{site.queue}.singleton", base=Singleton, unique_on=["number"]),
        site.task(run, name=f"{site.queue}.once", base=QueueOnce),
    ]
    first = [task.delay(7, ORDER).id for task in tasks]

    discards.discard("default", all_ids(), list, reason=reason)

    assert decoded == []
    assert not {task.delay(7, ORDER).id for task in tasks} & set(first)
    assert not [name for name in take(site).headers if "lock" in name]
    once_redis.redis.close()
    singleton_backends._backend.redis.close()


@each_serializer
def test_sweeper_revokes_discarded_tasks_without_decoding_their_results(site, decoded):
    with transaction.atomic():  # which diverts the backend's methods
        waiting, retried, finished = (site.echo.delay(ORDER) for _ in range(3))
    until(lambda: states() == ["sent"] * 3)
    site.app.backend.store_result(retried.id, {"at": ORDER, "status": "SUCCESS"}, "PROGRESS")
    site.app.backend.store_result(finished.id, ORDER, "SUCCESS")
    discard_all()

    sweep()

    assert decoded == []
    assert [each.state for each in (waiting, retried, finished)] == ["REVOKED"] * 2 + ["SUCCESS"]


@each_serializer
def test_discarded_part_of_a_chord_goes_to_a_worker_as_expired(site, decoded):
    chord([site.echo.si(ORDER), site.echo.si(2)], site.echo.s()).delay()
    bodies = {take(site).body for _ in range(2)}
    decoded.clear()
    discard_all()

    sweep()

    copies = [take(site) for _ in range(2)]
    assert decoded == []
    assert {copy.body for copy in copies} == bodies
    assert all(copy.headers["expires"].startswith("2000") for copy in copies)


@each_serializer
def test_failed_task_is_sent_again_and_its_chain_goes_on(site, decoded, settings):
    settings.COORDINATION = settings.COORDINATION | {"ENCRYPTION": {"KEYS": KEYS}}
    errors = [ValueError("no tariff for s3cret")]

    @site.task(name="shop.rate")
    def rate(order, codes):
        if errors:
            raise errors.pop()
        return order

    first = rate.s(ORDER, {"s3cret"}).set(argsrepr="(***)", retries=2)
    result = chain(first, site.echo.s()).delay()
    site.run(take(site))
    decoded.clear()

    row = CeleryMessage.objects.get()
    assert (masked_line(row), error_line_of(row)) == (
        "(***)",
        "ValueError: no tariff for [redacted]",
    )
    assert row_changes.send_again(CeleryMessage.objects.all()) == 1
    sweep()
    assert decoded == []

    message = take(site)
    assert message.headers["retries"] == 0
    site.run(message)
    site.run(take(site))
    assert result.result == ORDER


def once_task(site, make_result, **options):
    @site.task(name="shop.once", **options)
    @once
    def task():
        write("run")
        return make_result()

    return task


def run_twice(site, signature):
    """Return the results of a message and of a duplicate that has no row."""
    signature.delay()
    message = take(site)
    del message.headers[HEADER]
    return [site.run(message) for _ in range(2)]


@each_serializer
def test_once_returns_a_result_that_is_not_json_to_a_duplicate(site):
    value = [ORDER, Decimal("1.50")]

    assert run_twice(site, once_task(site, lambda: value).s()) == [value, value]
    assert effects() == ["run"]


@pytest.mark.parametrize("serializer", ["pickle"])
@pytest.mark.parametrize(
    "make", [lambda: {1, 2}, lambda: (1, 2), lambda: Group(pk=1)], ids=["set", "tuple", "model"]
)
def test_duplicate_gives_its_successor_the_same_value_although_results_are_json(site, make):
    site.app.conf.result_serializer = "json"
    task = once_task(site, make, ignore_result=True)

    assert run_twice(site, chain(task.s(), site.echo.s())) == [make(), make()]


@pytest.mark.parametrize("serializer", ["pickle"])
def test_once_does_not_load_a_result_that_the_app_no_longer_accepts(site, decoded, caplog):
    once_task(site, lambda: ORDER).delay()
    message = take(site)
    del message.headers[HEADER]
    site.run(message)
    site.app.backend.forget(message.headers["id"])  # or Celery itself would decode it
    site.app.conf.update(result_serializer="json", accept_content=["json"])
    decoded.clear()

    assert site.run(message) is None
    assert (decoded, effects()) == ([], ["run"])
    assert "first result" in caplog.text


@pytest.mark.parametrize("serializer", [OWN_JSON])
def test_once_does_not_exhaust_a_result_that_is_an_iterator(site):
    once_task(site, lambda: iter([1, 2])).delay()
    message = take(site)
    site.run(message)

    assert site.app.AsyncResult(message.headers["id"]).result == [1, 2]
