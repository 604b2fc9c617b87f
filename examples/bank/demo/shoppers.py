"""Sends a Celery task every few seconds, so that the dashboard's list of them is never empty."""

from functools import partial
from itertools import cycle

from django.db import transaction

from examples.bank.demo.actors import Actor, survive_outage
from examples.bank.loyalty import award_point

CUSTOMERS = range(1, 8)
BETWEEN_PURCHASES_S = 5.0


class Shoppers(Actor):
    """One thread whose customers earn loyalty points."""

    def __init__(self) -> None:
        super().__init__([self._shop])

    def _shop(self) -> None:
        for customer in cycle(CUSTOMERS):
            survive_outage(partial(_purchase, customer))
            if self._stop.wait(BETWEEN_PURCHASES_S):
                return


def _purchase(customer: int) -> None:
    with transaction.atomic():
        award_point.delay(customer)
