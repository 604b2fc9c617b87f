"""Participants that wait, as if for another service, and then run one UPDATE."""

import time

from bench.participants import add_a, add_b
from coordination import Context, participant

WAIT_S = 0.02


@participant("bench.waiting.a", using="bank_a")
def wait_and_add_a(ctx: Context, row: int) -> None:
    time.sleep(WAIT_S)
    add_a(ctx, row)


@participant("bench.waiting.b", using="bank_b")
def wait_and_add_b(ctx: Context, row: int) -> None:
    time.sleep(WAIT_S)
    add_b(ctx, row)
