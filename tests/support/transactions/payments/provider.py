"""A payment provider: an HTTP server with idempotency keys, and its client.

A running action holds a file lock for its key. The kernel releases that lock when the process dies,
so the provider can see whether the action still runs in a live process.
"""

import fcntl
import tempfile
import threading
import time
from collections import Counter, defaultdict
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler
from os import getpid
from pathlib import Path
from socketserver import ThreadingTCPServer
from urllib.parse import parse_qsl, urlencode

from tests.support.server_thread import serving

CHARGED, AUTHORIZED, REFUNDED, VOID = "charged", "authorized", "refunded", "void"
#: The state of a key after each request. Any other request changes nothing. A refund voids an
#: unused key, because the charge may still be on its way.
TRANSITIONS = {
    (None, "charge"): CHARGED,
    (None, "authorize"): AUTHORIZED,
    (None, "refund"): VOID,
    (AUTHORIZED, "capture"): CHARGED,
    (AUTHORIZED, "refund"): REFUNDED,
    (CHARGED, "refund"): REFUNDED,
}
ACTIONS = ("charge", "authorize")


class ProviderError(Exception):
    """The provider replied with an error, which does not tell whether it has charged."""


@dataclass
class Payment:
    """The provider's record of one idempotency key."""

    deadline: float
    """The transaction's deadline in Unix time, according to the first request."""
    state: str | None = None
    requests: Counter = field(default_factory=Counter)


@dataclass
class Call:
    """One request, which a fault may apply, delay or leave without a reply."""

    provider: Provider
    connection: object
    verb: str
    key: str
    order: str
    pid: int
    payment: Payment
    is_first: bool

    def apply(self):
        """Perform the request, and return the status of its reply."""
        with self.provider.mutex:
            state = TRANSITIONS.get((self.payment.state, self.verb), self.payment.state)
            self.payment.state = state
        is_rejected = self.verb != "refund" and state in (REFUNDED, VOID)
        return HTTPStatus.CONFLICT if is_rejected else HTTPStatus.OK


class Provider(ThreadingTCPServer):
    request_queue_size = 128

    def __init__(self, folder):
        super().__init__(("127.0.0.1", 0), Handler)
        self.port = self.server_address[1]
        self.folder = folder
        self.mutex = threading.Lock()
        self.closing = threading.Event()
        self.payments = defaultdict(dict)
        """The payments of each order, by their keys."""
        self.faults = {}
        """For an order, a function that gets each `Call`, and returns a status or None."""
        self.senders = set()
        """The pids of the processes that have sent a request."""
        self.overlaps = []
        """The orders whose action was running when their refund arrived, or after that."""

    def terminal(self, order, *, timeout_s=60, port=None):
        """Return the argument with which a participant reaches this provider for one order."""
        address = {"port": port or self.port, "folder": self.folder}
        return address | {"order": str(order), "timeout_s": timeout_s}

    def states(self, order):
        """Return the states of the order's keys under which money has moved."""
        with self.mutex:
            states = [payment.state for payment in self.payments[str(order)].values()]
        return sorted(state for state in states if state not in (None, VOID))

    def is_action_running(self, key):
        with self.mutex, Path(self.folder, key).open("a") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
            fcntl.flock(file, fcntl.LOCK_UN)  # a forked child may share the descriptor
        return False

    def receive(self, connection, *, verb, key, order, pid, remaining):
        """Handle a request. Return the status of its reply, or None to send no reply."""
        with self.mutex:
            self.senders.add(int(pid))
            new = Payment(deadline=time.time() + float(remaining))
            payment = self.payments[order].setdefault(key, new)
            payment.requests[verb] += 1
            is_first = payment.requests[verb] == 1
        if payment.requests["refund"] and self.is_action_running(key):
            self.overlaps.append(order)
        call = Call(self, connection, verb, key, order, int(pid), payment, is_first)
        return self.faults.get(order, Call.apply)(call)


class Handler(BaseHTTPRequestHandler):
    timeout = 10

    def handle(self):
        with suppress(OSError):  # the client has died or timed out
            super().handle()

    def do_POST(self):
        fields = dict(parse_qsl(self.path.partition("?")[2]))
        if status := self.server.receive(self.connection, **fields):
            self.wfile.write(f"HTTP/1.0 {status.value} {status.phrase}\r\n\r\n".encode())

    def log_message(self, *args):
        """Print nothing."""


@contextmanager
def running_provider():
    """Run a provider. Every request has been applied when the block is left."""
    with tempfile.TemporaryDirectory() as folder:
        provider = Provider(folder)
        with serving(provider, before_shutdown=provider.closing.set):
            yield provider


@contextmanager
def running_action(ctx, terminal):
    """Show the provider that this branch's action is running."""
    with Path(terminal["folder"], ctx.branch).open("a") as file:
        fcntl.flock(file, fcntl.LOCK_SH)
        yield


def send(ctx, terminal, verb):
    """Send a request with the branch as its idempotency key. Vote no if the card is declined."""
    fields = {"verb": verb, "key": ctx.branch, "order": terminal["order"], "pid": getpid()}
    query = urlencode(fields | {"remaining": ctx.remaining or 0})
    with closing(HTTPConnection("127.0.0.1", terminal["port"], terminal["timeout_s"])) as client:
        client.request("POST", f"/?{query}")
        with client.getresponse() as response:
            status = response.status
    if status == HTTPStatus.PAYMENT_REQUIRED:
        ctx.vote_no("the card was declined")
    if status != HTTPStatus.OK:
        raise ProviderError(status)
