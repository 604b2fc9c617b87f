"""Proxies that lose the reply to one statement or publish in each round, another each time."""

import re
import threading
from collections import Counter
from urllib.parse import urlsplit

from tests.support.interruptions.network import Network
from tests.support.interruptions.protocols import Protocol
from tests.support.interruptions.sessions import Session, messages

#: A task has two messages at most, so a later repetition is nothing new.
REPETITIONS = 2
_VALUES = re.compile(rb"'[^']*'|\d+")
_AMQP_PUBLISH = b"\x00\x3c\x00\x28"


class ReplyLosses:
    """Tells requests apart by their text and their repetition, which other traffic cannot shift."""

    def __init__(self):
        self._network = Network()
        self._mutex = threading.Lock()
        self._pattern = None
        self.begin(None)

    def database_port(self, port):
        return self._network.proxy(int(port), _Watched(self, _StatementSession))

    def broker_url(self, url):
        port = urlsplit(url).port
        proxy_port = self._network.proxy(port, _Watched(self, _PublishSession))
        return url.replace(f":{port}", f":{proxy_port}")

    def begin(self, pattern):
        """Forget the earlier losses, and consider only the requests that match the pattern."""
        self._pattern = pattern and re.compile(pattern.encode())
        self.lost = []
        self._seen = Counter()
        self._is_armed = False

    def arm(self):
        """Begin a round, which loses the first reply that no earlier round has lost."""
        with self._mutex:
            self._seen.clear()
            self._is_armed = True

    def disarm(self):
        """End the round, and return whether it has lost a reply."""
        with self._mutex:
            has_lost, self._is_armed = not self._is_armed, False
        return has_lost

    def is_to_be_lost(self, text):
        with self._mutex:
            if not self._is_armed or not self._pattern.search(text):
                return False
            name = _VALUES.sub(b"?", text).decode(errors="replace")
            self._seen[name] += 1
            request = (name, self._seen[name])
            if self._seen[name] > REPETITIONS or request in self.lost:
                return False
            self.lost.append(request)
            self._is_armed = False
            return True

    def close(self):
        self._network.close()


class _Watched(Protocol):
    def __init__(self, losses, session_class):
        self._losses, self._session_class = losses, session_class

    def session(self, client, server):
        return self._session_class(client, server, self._losses)


class _LosingSession(Session):
    """Ends its connection when the reply to the chosen request arrives."""

    def __init__(self, client, server, losses):
        super().__init__(client, server)
        self._losses, self._is_losing = losses, False

    def send(self, request):
        self._is_losing |= any(map(self._losses.is_to_be_lost, self.texts(request)))
        super().send(request)

    def answer(self, reply):
        if self._is_losing:
            raise ConnectionResetError
        super().answer(reply)


class _PublishSession(_LosingSession):
    def texts(self, request):
        is_task = b"argsrepr" in request and (b"LPUSH" in request or _AMQP_PUBLISH in request)
        return [b"PUBLISH"] * is_task


class _StatementSession(_LosingSession):
    def __init__(self, *args):
        super().__init__(*args)
        self._prepared = {}

    def texts(self, request):
        for start, end in messages(request, b"QPB"):
            kind, (first, second, *_) = request[start], request[start + 5 : end].split(b"\0")
            if kind in b"P":
                self._prepared[first] = second
            else:
                yield first if kind in b"Q" else self._prepared.get(second, b"")
