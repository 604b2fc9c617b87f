"""Counter operations of the bank's clerks, which give the dashboard active counters to show."""

import random
import secrets

from coordination import counter
from coordination.exceptions import BoundExceeded

MAX_CUSTOMERS = 12
"""The maximum number of customers in the branch office."""
LETTERS_MAX = 5


def count_customers(clerk: str, rng: random.Random) -> None:
    """Count a customer entering or leaving. The counter's bounds reject entries when it is full."""
    inside = counter("branch:customers", minimum=0, maximum=MAX_CUSTOMERS)
    comes = rng.random() < 0.55
    try:
        inside.add(1 if comes else -1, op_id=f"{clerk}-{secrets.token_hex(4)}")
    except BoundExceeded:
        return


def count_letters(_clerk: str, rng: random.Random) -> None:
    """Count a few sent letters."""
    counter("letters:sent").add(rng.randint(1, LETTERS_MAX))


def claim_statement_number(clerk: str, _rng: random.Random) -> None:
    """Claim the next statement number with compare-and-set. A clerk that loses the race skips
    it.
    """
    numbers = counter("statement:number", initial=1_000)
    last = numbers.get()
    numbers.compare_and_set(last, last + 1, op_id=f"{clerk}-{secrets.token_hex(4)}")


def count_file_view(_clerk: str, _rng: random.Random) -> None:
    """Count a file view. The database counter is sharded, so that writers do not block each
    other.
    """
    counter("files:looked-at", using="database", shards=4).add(1)
