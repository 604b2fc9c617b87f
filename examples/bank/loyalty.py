"""Ordinary Celery tasks, which CELERY_OUTBOX sends with their transaction."""

import time

from celery import shared_task
from django.db.models import F

from coordination import once
from examples.bank.models import LoyaltyCard

WELCOME_POINTS = 100
WORK_S = 0.3
"""Long enough for a batch of tasks to wait in the broker."""


@shared_task
@once(using="bank_a")
def award_point(customer: int) -> None:
    """Add one point to a customer's card. Without `@once`, a second run would add another."""
    cards = LoyaltyCard.objects.using("bank_a")
    cards.get_or_create(pk=customer)
    cards.filter(pk=customer).update(points=F("points") + 1)
    time.sleep(WORK_S)


@shared_task
@once(using="bank_a")
def add_welcome_bonus(customer: int) -> None:
    """Add the bonus to a new customer's card, which must exist."""
    if not LoyaltyCard.objects.using("bank_a").filter(pk=customer).update(points=WELCOME_POINTS):
        raise LookupError(f"customer {customer} has no loyalty card")


def read_points(customer: int) -> int:
    """Return the points on a customer's card."""
    card = LoyaltyCard.objects.using("bank_a").filter(pk=customer).first()
    return 0 if card is None else card.points
