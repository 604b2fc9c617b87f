"""The examples' payment provider, behind a network that a test can break."""

from contextlib import contextmanager

from examples.payment_provider.service import ProviderServer
from tests.support.server_thread import serving


class FaultyProvider(ProviderServer):
    """Loses replies as `loss` says. While `is_delaying`, requests arrive only with `deliver()`."""

    def __init__(self):
        super().__init__(0)
        self.url = f"http://127.0.0.1:{self.server_address[1]}"
        self.is_delaying = False
        self.delayed = []

    def perform(self, path, arguments):
        if not self.is_delaying:
            return super().perform(path, arguments)
        self.delayed.append((path, arguments))
        return None

    def deliver(self):
        """Let the delayed requests arrive, long after their callers have given up."""
        while self.delayed:
            super().perform(*self.delayed.pop(0))

    def repair(self):
        self.loss = 0
        self.is_delaying = False

    def charges(self, *, is_refunded):
        """Return the ids of the charges that are, or are not, refunded."""
        charges = dict(self.provider.charges)
        return sorted(key for key in charges if charges[key]["is_refunded"] == is_refunded)


@contextmanager
def serving_provider():
    """Run a provider in a thread, and yield it."""
    with serving(FaultyProvider()) as server:
        yield server
