"""The HTTP client shares its deadline among its steps, and keeps a response that has arrived."""

import socket
import threading
from contextlib import ExitStack

import pytest

from coordination.connections import http
from coordination.runtime import clock, deadlines
from tests.support.http.scripted_service import Answer, scripted
from tests.support.waiting import pass_time, until


@pytest.fixture
def service():
    with scripted() as running:
        running.answer = Answer(signed=False)
        yield running
        http.close_idle()


def post(service, seconds):
    return http.post(service.url, b"", {}, until=clock.monotonic() + seconds)


def test_silent_address_leaves_time_for_the_next(service, monkeypatch):
    with ExitStack() as stack:
        # A listener with a full backlog drops further connection requests.
        silent = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
        stack.enter_context(socket.create_connection(silent.getsockname()))
        addresses = [silent.getsockname(), *[service.server_address] * 19]
        found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", each) for each in addresses]
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)

        assert post(service, 10).status == 200


def test_silent_name_server_ends_at_the_deadline(service, monkeypatch):
    ended, returned = threading.Event(), []
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: returned.append(ended.wait(20)))

    with pytest.raises(http.NoHttpReply):
        post(service, 0.1)

    assert not returned
    ended.set()


def test_nothing_is_sent_after_the_deadline_of_the_enclosing_call(service):
    with pytest.raises(http.NoHttpReply):
        deadlines.run(lambda: post(service, 20), until=clock.monotonic())

    assert service.bodies == []


def test_stalled_caller_gets_the_response(service, monkeypatch):
    begin = http.HTTPResponse.begin

    def begin_late(response):
        until(lambda: service.bodies)
        pass_time(1)
        begin(response)

    monkeypatch.setattr(http.HTTPResponse, "begin", begin_late)

    assert post(service, 1).status == 200
