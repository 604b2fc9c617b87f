"""Loopback proxies that hand one chosen request, on any connection, to a fault."""

import select
import socket
import struct
import threading
from contextlib import suppress
from functools import partial

from tests.support.tcp_proxy import LOOPBACK, Listener, shut

#: How long a fault waits for the reply. Some requests have none.
REPLY_S = 0.1


class Network:
    """All connections between the caller and its servers."""

    def __init__(self):
        self.requests = 0
        self.links = set()
        self.is_cut = False
        """Whether every connection that sends something is lost."""
        self.flowing = threading.Event()
        """Cleared while the servers are frozen."""
        self.flowing.set()
        self._fault = None
        self._mutex = threading.Lock()
        self._fault_ended = threading.Event()
        self._fault_ended.set()
        self._proxies = []

    def proxy(self, port, protocol):
        """Return a new port that leads to the server on `port`."""
        proxy = Proxy(self, port, protocol)
        self._proxies.append(proxy)
        return proxy.port

    def arm(self, number, fault):
        """Count the requests from 1, and call `fault(request)` for the one with this number."""
        with self._mutex:
            self.requests, self._fault = 0, (number, fault)

    def disarm(self):
        """Return how many requests were sent."""
        with self._mutex:
            self._fault = None
            return self.requests

    def count_request(self):
        """Return the fault for this request, or None."""
        with self._mutex:
            self.requests += 1
            number, fault = self._fault or (0, None)
            if number != self.requests:
                return None
            self._fault_ended.clear()
            return partial(self._strike, fault)

    def _strike(self, fault, request):
        try:
            fault(request)
        finally:
            self._fault_ended.set()

    def cut_off(self, link):
        """Lose the link if the network is cut, and return whether it is."""
        with self._mutex:
            link.is_lost = self.is_cut
            return self.is_cut

    def has_lost(self, protocol):
        return any(
            each.is_lost and isinstance(each.protocol, protocol) for each in self.links.copy()
        )

    def heal(self):
        """Reopen the ports and deliver delayed requests. Servers keep their lost connections."""
        self.flowing.set()
        # After a request that needs no reply, the call can end before its fault has.
        while not self._fault_ended.wait(0.01):
            self.flowing.set()
        with self._mutex:
            self.is_cut = False
            for proxy in self._proxies:
                proxy.listen()
                proxy.protocol.set_read_only(False)
        for link in self.links.copy():
            if link.is_lost and link.protocol.has_heartbeats:
                link.close()
            elif link.is_lost:
                shut(link.client)
            else:
                link.delivered.wait(2 * REPLY_S)

    def hang_up(self, *, only_lost=False):
        """Close connections at both ends."""
        for link in self.links.copy():
            if link.is_lost or not only_lost:
                link.close()

    def close(self):
        self.heal()
        self.hang_up()
        for proxy in self._proxies:
            proxy.close()


class Proxy:
    """The port at which the caller reaches one server."""

    def __init__(self, network, server_port, protocol):
        self.network = network
        self.protocol = protocol
        self._server_address = (LOOPBACK, server_port)
        # A bound socket keeps other processes from getting the port while the server is down.
        self._reservation = socket.socket()
        self._reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self._reservation.bind((LOOPBACK, 0))
        self.port = self._reservation.getsockname()[1]
        self._listener = None
        self.listen()

    def listen(self):
        if self._listener is None:
            self._listener = Listener(self._admit, self._serve, port=self.port)

    def refuse_connections(self):
        self._listener.stop()
        self._listener = None

    def close(self):
        self.refuse_connections()
        self._reservation.close()

    def _admit(self, client):
        self.network.links.add(Link(self, client, socket.create_connection(self._server_address)))

    def _serve(self, client):
        (link,) = (link for link in self.network.links.copy() if link.client is client)
        link.serve()


class Link:
    """One connection. A fault runs in its thread, so no reply passes until the fault lets it."""

    def __init__(self, proxy, client, server):
        self.proxy = proxy
        self.network = proxy.network
        self.protocol = proxy.protocol
        self.client = client
        self.server = server
        self.session = self.protocol.session(client, server)
        self.request = b""
        self.is_lost = False
        self.delivered = threading.Event()
        self.delivered.set()
        self._closed = threading.Event()
        for each in (client, server):
            each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def serve(self):
        with self.client, self.server:
            with suppress(OSError):
                while not self.is_lost:
                    self._forward()
                self._closed.wait()
        self.delivered.set()
        self.network.links.discard(self)

    def _forward(self):
        if self.server in _readable(self.client, self.server):
            self.network.flowing.wait()
            self.answer()
            return
        try:
            self.request = _receive(self.client)
        except OSError:
            if self.network.cut_off(self):
                return
            self.network.flowing.wait()
            raise
        if self.network.cut_off(self):
            return
        if not self.network.flowing.is_set():
            self.delay()
        elif not self.protocol.is_heartbeat(self.request) and (
            fault := self.network.count_request()
        ):
            fault(self)
        else:
            self.session.send(self.request)

    # What a fault can do with the request

    def deliver(self, *, whole=True):
        """Let the server run the request, and keep its reply back."""
        self.session.send(self.request if whole else self.protocol.shorten(self.request))
        _readable(self.server, timeout_s=REPLY_S if whole else 0)

    def answer(self):
        """Pass on what the server has sent. Return whether there was anything."""
        if not _readable(self.server, timeout_s=0):
            return False
        self.session.answer(self.protocol.reply(_receive(self.server)))
        return True

    def reject(self):
        """Make the server itself answer with an error."""
        self.session.send(self.protocol.spoil(self.request))

    def make_read_only(self):
        self.protocol.set_read_only(True)
        self.session.send(self.request)

    def freeze(self):
        """Stop all traffic until the network heals."""
        self.network.flowing.clear()
        self.delay()

    def delay(self):
        self.delivered.clear()
        self.network.flowing.wait()
        self.deliver()
        self.delivered.set()

    def lose(self):
        """Lose the caller's machine: no server hears from it, not even a close."""
        self.is_lost = self.network.is_cut = True

    def take_server_down(self):
        """Close this server's other connections, and refuse new ones until the network heals."""
        self.proxy.refuse_connections()
        for link in self.network.links.copy():
            if link.proxy is self.proxy and link is not self:
                link.close()

    def reset(self):
        self.client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        raise ConnectionResetError

    def close(self):
        self._closed.set()
        shut(self.client, self.server)


def _readable(*sockets, timeout_s=None):
    poll = select.poll()
    for each in sockets:
        poll.register(each, select.POLLIN)
    ready = dict(poll.poll(None if timeout_s is None else timeout_s * 1000))
    return [each for each in sockets if each.fileno() in ready]


def _receive(source):
    if data := source.recv(1 << 20):
        return data
    raise ConnectionResetError
