"""The handler through which kazoo starts threads, waits for sockets and calls watches."""

import logging
import select
import socket
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from kazoo.handlers.threading import SequentialThreadingHandler
from kazoo.protocol.states import Callback

from coordination import runtime

logger = logging.getLogger(__name__)


class KazooHandler(SequentialThreadingHandler):
    """Replaces the parts of kazoo's default handler that are unsafe after a fork, or slow."""

    def __init__(self) -> None:
        super().__init__()
        self.sleep_func = time.sleep  # kazoo bound its own on import, perhaps before gevent's patch

    def spawn(self, func: Callable[..., object], *args: Any, **kwargs: Any) -> threading.Thread:
        """Start one of kazoo's threads as a Concord background thread.

        Under gevent these are greenlets, which would otherwise keep running in a forked child.
        """
        # Closing the client waits for these threads.
        return runtime.start_thread(partial(func, *args, **kwargs), "concord-kazoo", joined=False)

    def dispatch_callback(self, callback: Callback) -> None:
        """Run a watch callback directly in kazoo's connection thread, to save a thread switch."""
        try:
            callback.func(*callback.args)
        except Exception:  # it would end the connection's thread
            logger.exception("A ZooKeeper watch failed.")

    def select(
        self,
        readers: Sequence[socket.socket],
        writers: Sequence[socket.socket],
        _errors: Sequence[socket.socket],
        timeout: float | None = None,
    ) -> tuple[list[socket.socket], list[socket.socket], list[socket.socket]]:
        """Wait until a socket is ready, like `select.select`. A broken socket counts as ready.

        kazoo calls this five times for each request, and its own version creates an epoll instance
        for each call. It never passes one socket in both lists.
        """
        poll = select.poll()
        for each in readers:
            poll.register(each, select.POLLIN)
        for each in writers:
            poll.register(each, select.POLLOUT)
        ready = dict(poll.poll(None if timeout is None else timeout * 1000))
        return (
            [each for each in readers if each.fileno() in ready],
            [each for each in writers if each.fileno() in ready],
            [],
        )
