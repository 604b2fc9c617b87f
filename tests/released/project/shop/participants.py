"""Participants named `caller.*` run in the calling process, and `worker.*` in a Celery worker."""

from decimal import Decimal
from pathlib import Path

from celery import signature

from coordination import TCC, Saga, participant
from coordination.failpoints import hit
from shop.models import Step


def record(using, scenario, name):
    Step.objects.using(using).create(scenario=scenario, name=name)


def register(process, using):
    @participant(f"{process}.{using}", using=using)
    def write(ctx, scenario):
        record(using, scenario, "write")
        ctx.after_commit(signature("shop.record", (f"after {scenario}", using)))


for process in ("caller", "worker"):
    register(process, "default")
    register(process, "shop")


@participant("caller.quote", using="shop")
def quote(ctx, scenario):
    record("shop", scenario, "quote")
    return {"price": Decimal("1.10")}


@participant("worker.charge", using="default")
def charge(ctx, scenario, price):
    record("default", scenario, f"charge {price!r}")


class Book(Saga):
    name = "caller.book"
    using = "shop"
    external = False

    def action(self, ctx, scenario):
        record("shop", scenario, "book")
        return {"price": Decimal("1.10")}

    def compensate(self, ctx, scenario):
        record("shop", scenario, f"refund {ctx.result['price']!r}")


class Seat(TCC):
    name, using = "caller.seat", "shop"
    external = False

    def reserve(self, ctx, scenario):
        record("shop", scenario, "reserve")

    def confirm(self, ctx, scenario):
        record("shop", scenario, "confirm")

    def cancel(self, ctx, scenario):
        record("shop", scenario, "cancel")


class Ship(Saga):
    name, using = "caller.ship", "shop"
    external = False

    def action(self, ctx, scenario):
        record("shop", scenario, "ship")

    def compensate(self, ctx, scenario):
        record("shop", scenario, "recall")


class Pay(Saga):
    name = "caller.pay"
    using = "shop"
    external = True

    def action(self, ctx, scenario):
        record("shop", scenario, "pay")
        hit("provider.paid")

    def compensate(self, ctx, scenario):
        record("shop", scenario, "refund")


class Notify(Saga):
    name = "caller.notify"
    using = "shop"
    external = False
    retry_on = (FileNotFoundError,)

    def action(self, ctx, scenario):
        record("shop", scenario, "notify")
        Path("provider-is-back").stat()

    def compensate(self, ctx, scenario):
        record("shop", scenario, "retract")


class Decline(Saga):
    name, using = "worker.decline", "default"
    external = False

    def action(self, ctx, scenario):
        ctx.vote_no("out of stock")

    def compensate(self, ctx, scenario):
        record("default", scenario, "undo")
