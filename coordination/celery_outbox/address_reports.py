"""Shows the sweeper which addresses lead to its broker, by sending each through that broker.

The processes of one site may reach a broker by different names, or through a tunnel.
"""

import re
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from coordination import conf
from coordination.connections.celery import mailboxes as celery_mailboxes
from coordination.connections.celery.broker import TIMEOUT_S, broker_of

_ADDRESS: Final = re.compile(r"[0-9a-f]{32}")


def send(app: Any, address: str) -> None:
    """Report that an address leads to the app's broker. Raises as `Broker` does."""
    put = partial(celery_mailboxes.put, name=_mailbox(), value=address)
    broker_of(app).write(put)


def receive(app: Any, learn: Callable[[str], None]) -> None:
    """Pass the reported addresses to `learn`. Raises as `Broker` does."""

    def handle(value: object) -> None:
        if isinstance(value, str) and _ADDRESS.fullmatch(value):
            learn(value)

    drain = partial(celery_mailboxes.drain, name=_mailbox(), handle=handle)
    broker_of(app).read(drain, timeout_s=TIMEOUT_S)


def _mailbox() -> str:
    return f"concord.{conf.current().node}.addresses"
