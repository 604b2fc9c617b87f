"""Runs a `socketserver` server in a thread."""

import threading
from contextlib import contextmanager


@contextmanager
def serving(server, *, before_shutdown=lambda: None, poll_s=0.02):
    """Serve during the block, then close. `before_shutdown` releases the requests that wait."""
    with server:
        thread = threading.Thread(target=server.serve_forever, args=(poll_s,), daemon=True)
        thread.start()
        try:
            yield server
        finally:
            before_shutdown()
            server.shutdown()
            thread.join()
