"""A stand-in for a payment provider, which the warehouse charges its customers through.

It keeps everything in memory, and needs only the standard library. Like a real provider, it charges
once for each idempotency key, and gives a repeated request the first response.
"""

import argparse
import json
import random
import threading
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from uuid import uuid4

Response = tuple[HTTPStatus, dict[str, Any]]


class Provider:
    """The customers' balances and their charges."""

    def __init__(self) -> None:
        self.balances = {"ada": 50_000, "bob": 1_000}
        self.charges: dict[str, dict[str, Any]] = {}
        self._responses: dict[str, Response] = {}
        self._lock = threading.Lock()

    def charge(self, key: str, customer: str, cents: int) -> Response:
        """Charge a customer, unless a request with this key has already arrived."""
        with self._lock:
            if key not in self._responses:
                self._responses[key] = self._new_charge(customer, cents)
            return self._responses[key]

    def refund(self, charge_id: str) -> Response:
        """Refund a charge, unless it is already refunded."""
        with self._lock:
            charge = self.charges[charge_id]
            if not charge["is_refunded"]:
                charge["is_refunded"] = True
                self.balances[charge["customer"]] += charge["cents"]
        return HTTPStatus.OK, {}

    def _new_charge(self, customer: str, cents: int) -> Response:
        if not 0 < cents <= self.balances.get(customer, 0):
            return HTTPStatus.PAYMENT_REQUIRED, {"error": f"{customer} cannot pay {cents} cents"}
        self.balances[customer] -= cents
        charge_id = f"ch_{uuid4().hex}"
        self.charges[charge_id] = {"customer": customer, "cents": cents, "is_refunded": False}
        return HTTPStatus.OK, {"id": charge_id}


class ProviderServer(ThreadingHTTPServer):
    """Serves a provider, and loses the fraction `loss` of its replies."""

    def __init__(self, port: int, *, loss: float = 0) -> None:
        super().__init__(("127.0.0.1", port), RequestHandler)
        self.provider = Provider()
        self.loss = loss

    def perform(self, path: str, arguments: dict[str, Any]) -> Response | None:
        """Perform a request, and return its response, or None if the reply is lost."""
        operation = {"/charges": self.provider.charge, "/refunds": self.provider.refund}[path]
        response: Response = operation(**arguments)  # type: ignore[operator]
        return None if random.random() < self.loss else response


class RequestHandler(BaseHTTPRequestHandler):
    server: ProviderServer

    def do_GET(self) -> None:
        self._respond((HTTPStatus.OK, self.server.provider.balances))

    def do_POST(self) -> None:
        try:
            arguments = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            response = self.server.perform(self.path, arguments)
        except (KeyError, TypeError, ValueError) as error:
            response = HTTPStatus.BAD_REQUEST, {"error": repr(error)}
        if response is not None:
            self._respond(response)

    def _respond(self, response: Response) -> None:
        status, payload = response
        body = json.dumps(payload).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(body)


def main() -> None:
    """Serve until killed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--port", type=int, default=8100)
    parser.add_argument("--loss", type=float, default=0, help="The fraction of replies to lose.")
    options = parser.parse_args()
    ProviderServer(options.port, loss=options.loss).serve_forever()


if __name__ == "__main__":
    main()
