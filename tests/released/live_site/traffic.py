"""Places orders until SIGTERM. A request that fails ends the process with its traceback."""

import signal
import sys
from uuid import uuid4

import django
from django.conf import settings
from django.db import transaction

import coordination as concord


def block():
    if hasattr(concord, "distributed_atomic") and "ATOMIC_DATABASES" not in settings.COORDINATION:
        return concord.distributed_atomic("default", "bank")
    return transaction.atomic()


def place_order(order):
    from store.tasks import record, send_receipt

    with concord.lock("stock", wait=60), block():
        record("order", order)
        record("payment", order, "bank")
        send_receipt.enqueue(order)
    with concord.distributed_transaction("ship") as tx:
        tx.enlist("store.ship", order=order)
    total = concord.counter("orders").add()
    # Both versions use these names, so a release meets the counters that a later one has deleted.
    basket = concord.counter(f"basket:{order[0]}")
    basket.add()
    if hasattr(basket, "delete"):
        basket.delete()
    return total


def commit_until_killed(name):
    from store.tasks import record, send_notice

    with block():
        for alias in settings.DATABASES:
            record("killed", name, alias)
        if name.endswith("with a task"):
            send_notice.enqueue(name)
    sys.exit("no failpoint has killed this process")


if __name__ == "__main__":
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    django.setup()
    if sys.argv[1:]:
        commit_until_killed(sys.argv[1])
    while not signal.sigtimedwait([signal.SIGTERM], 0.1):
        print("placed", place_order(uuid4().hex), flush=True)
