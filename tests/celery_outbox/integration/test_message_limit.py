"""A message above CELERY_MESSAGE_BYTES_MAX is refused at the call, unless that would lose work."""

from contextlib import nullcontext

import pytest
from celery import chain, chord
from django.db import transaction
from kombu import compression
from kombu.exceptions import EncodeError

from coordination.celery_outbox.tables import CeleryMessage

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("as_in_production")]

BYTES_MAX = 20_000
LARGE = "x" * BYTES_MAX


@pytest.fixture(autouse=True)
def _small_limit(shop, settings):
    settings.COORDINATION = settings.COORDINATION | {"CELERY_MESSAGE_BYTES_MAX": BYTES_MAX}


@pytest.mark.parametrize("block", [transaction.atomic, nullcontext])
def test_large_message_is_refused_before_it_is_compressed_or_saved(shop, block, monkeypatch):
    monkeypatch.delattr(compression, "compress")
    calls = [{"args": [LARGE], "compression": "gzip"}, {"args": [1], "headers": {"trace": LARGE}}]
    fits = LARGE[:-3000]
    with block():
        for options in calls:
            with pytest.raises(EncodeError, match=r"shop\.echo.*CELERY_MESSAGE_BYTES_MAX"):
                shop.echo.apply_async(**options)
        shop.echo.delay(fits)

    assert shop.waiting() == [fits]
    assert CeleryMessage.objects.count() == 1


@pytest.mark.parametrize("way", ["retry", "replace", "chain", "link", "chord"])
def test_message_that_continues_a_task_is_sent_whatever_its_size(shop, way, caplog):
    @shop.task(name="shop.grow", bind=True)
    def grow(self, *_):
        if way == "retry":
            raise self.retry(args=[LARGE], countdown=0)
        if way == "replace":
            raise self.replace(shop.echo.s(LARGE))
        return LARGE

    canvases = {
        "chain": chain(grow.s(), shop.echo.s(), app=shop.app),
        "link": grow.s().set(link=shop.echo.s()),
        "chord": chord([grow.s()], shop.echo.s(), app=shop.app),
    }
    canvases.get(way, grow.s()).delay()
    shop.run()

    shop.wait_for([LARGE] if way == "chord" else LARGE)
    assert "CELERY_MESSAGE_BYTES_MAX" in caplog.text


def test_task_that_sends_a_large_message_itself_fails(shop):
    @shop.task(name="shop.fan_out")
    def fan_out():
        shop.echo.delay(LARGE)

    fan_out.delay()
    shop.run()

    assert list(CeleryMessage.objects.values_list("state", "error")) == [("failed", "EncodeError")]
