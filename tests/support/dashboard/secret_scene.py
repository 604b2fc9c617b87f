"""Sends one secret through every primitive, and crawls the pages that could show it."""

import re
import secrets
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from html import unescape
from urllib.parse import parse_qs, urljoin, urlsplit

from django.contrib.admin.utils import quote
from django.core.management import call_command
from django.test import Client
from django.urls import Resolver404, resolve, reverse

from coordination import Context, distributed_transaction, lock, participant, queue
from coordination.exceptions import TransactionAborted
from coordination.queues.observe.records import MessageRecord
from coordination.transactions.stores.tables import Branch, Transaction
from dashboard.format.links import lock_url, message_url, queue_url

SECRET = "hunter2-" + secrets.token_hex(4)
"""Random, so that no traceback shows it as a line of source code."""
PAYLOAD = {"user": "ann", "login": {"password": SECRET}, "token": SECRET}
PAGES_PER_ROUTE = 2


@participant("test.secret.charge", using="bank_a")
def charge(ctx: Context, **arguments: object) -> None:
    raise ValueError(f"cannot charge {arguments}")


@dataclass(frozen=True)
class SecretScene:
    """An aborted transaction, a held lock and a dead letter, which all contain the secret."""

    name: str
    gid: str
    message: str

    @property
    def pages(self) -> dict[str, str]:
        """The dashboard's page of each object, by the kind under which it is revealed."""
        return {
            "transaction": f"/transactions/{self.gid}/",
            "lock": lock_url("redis", "lock", self.name),
            "message": message_url("redis", self.message),
        }

    @property
    def names(self) -> dict[str, str]:
        return {
            "transaction": self.gid,
            "lock": f"redis lock {self.name}",
            "message": f"redis {self.message}",
        }

    @property
    def admin_pages(self) -> dict[str, str]:
        keys = {
            "transaction": self.gid,
            "branch": Branch.objects.get(transaction_id=self.gid).pk,
            "lockrecord": self.names["lock"],
            "messagerecord": MessageRecord.objects.get(key=f"redis {self.name}").pk,
        }
        return {
            model: reverse(f"admin:coordination_{model}_change", args=[quote(str(key))])
            for model, key in keys.items()
        }

    def export(self, client: Client, **fields: str):
        address = queue_url("redis", self.name, route="queue-export")
        return client.post(address, {"scope": "dead_letters", **fields})


def send_secret() -> SecretScene:
    """Use each primitive through its API, and let an observer record the events."""
    name = f"vault:{secrets.token_hex(5)}"
    transaction = distributed_transaction(name)
    with suppress(TransactionAborted), transaction:
        transaction.enlist("test.secret.charge", **PAYLOAD)
    # A real callback would need a worker.
    callback = {"task": "shop.notify", "args": [], "kwargs": PAYLOAD}
    Transaction.objects.filter(gid=transaction.gid).update(then_signature=callback)
    letters = queue(name, using="redis")
    letters.publish(PAYLOAD, headers={"Authorization": f"Bearer {SECRET}"})
    (delivery,) = letters.reserve(batch=1)
    delivery.reject(error=f"401 for Authorization: Bearer {SECRET}")
    with lock(name, using="redis", metadata={"job": "import", "token": SECRET}):
        call_command("concord", "observe", "--once")
    return SecretScene(name=name, gid=transaction.gid, message=delivery.id)


def crawl(client: Client, *starts: str) -> dict[str, str]:
    """Return the content of the start pages, and of a few pages of each route that is linked."""
    pages: dict[str, str] = {}
    visits: Counter[tuple[str, str]] = Counter()
    pending = list(starts)
    for address in pending:
        response = client.get(address)
        assert response.status_code < 500, address
        pages[address] = response.content.decode()
        for link in re.findall(r'<a [^>]*href="([/?][^"#]*)', pages[address]):
            target = urljoin(address, unescape(link))
            route = _route(target)
            if route and target not in pending and visits[route] < PAGES_PER_ROUTE:
                visits[route] += 1
                pending.append(target)
    return pages


def _route(address: str) -> tuple[str, str] | None:
    """Return the route and download format of a link, or None if it is not worth following."""
    parts = urlsplit(address)
    query = parse_qs(parts.query)
    if (query and "format" not in query) or parts.path.startswith(("/lab/", "/admin/auth/")):
        return None
    try:
        return resolve(parts.path).view_name, str(query.get("format"))
    except Resolver404:
        return None
