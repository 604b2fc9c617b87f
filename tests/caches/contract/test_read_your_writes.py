"""A browser reads its own writes, even from a process that missed the notification."""

import uuid
from collections.abc import Callable, Iterator
from multiprocessing import Pipe
from multiprocessing.connection import Connection
from typing import Any

import pytest
from django.core.cache import cache, caches
from django.http import HttpRequest, HttpResponse
from django.test import AsyncRequestFactory, RequestFactory
from pytest_django import Settings

from coordination.caches import read_your_writes
from coordination.caches.backends.coherent import CoherentCache
from coordination.caches.middleware import COOKIE
from tests.support.caches.backends import ON_BOTH_SERVERS, entry
from tests.support.runtime.forked_child import fork, succeeded
from tests.support.waiting import until

ANSWER_S = 60

pytestmark = [ON_BOTH_SERVERS, pytest.mark.core]


@pytest.fixture(autouse=True)
def project(backend: str, server_url: str, settings: Settings) -> Iterator[None]:
    """Allow copies to be a minute old, so that only the cookie forces a read from Redis."""
    settings.CACHES = {
        "default": {
            **entry(backend, MAX_STALENESS=60),
            "LOCATION": server_url,
            "KEY_PREFIX": f"test-{uuid.uuid4().hex[:12]}",
        }
    }
    yield
    cache.clear()


def view(request: HttpRequest) -> HttpResponse:
    """Write the posted value, and respond with the cached value."""
    if request.method == "POST":
        cache.set("key", request.POST["value"])
    if request.method == "DELETE":
        cache.clear()
    response = HttpResponse(cache.get("key", "nothing"))
    for name, value in request.GET.items():
        response[name] = value
    return response


def send_request(
    method: str, cookies: dict[str, str], data: Any = None
) -> tuple[str, dict[str, str]]:
    """Send a request. Return the response text and the browser's cookies afterwards."""
    request = getattr(RequestFactory(), method)("/", data)
    request.COOKIES = cookies
    response = read_your_writes(view)(request)
    given = {name: morsel.value for name, morsel in response.cookies.items()}
    return response.content.decode(), {**cookies, **given}


Ask = Callable[..., tuple[str, dict[str, str]]]


@pytest.fixture
def stale_process() -> Iterator[Ask]:
    """Send requests to another process, which keeps its first copy and ignores notifications."""
    ours, theirs = Pipe()
    child = fork(lambda: serve_without_notifications(theirs))

    def ask(*request: Any) -> tuple[str, dict[str, str]]:
        ours.send(request)
        assert ours.poll(ANSWER_S)
        answered: tuple[str, dict[str, str]] = ours.recv()
        return answered

    yield ask
    ours.send(None)
    assert succeeded(child)
    ours.close()
    theirs.close()


def serve_without_notifications(requests: Connection) -> bool:
    tiers, name = the_cache().tiers, the_cache().make_key("key").encode()
    while (request := requests.recv()) is not None:
        answered = send_request(*request)
        if "handle_message" not in vars(tiers.listener):
            until(lambda: cache.get("key") and tiers.local_copy(name), "there is a copy")
            tiers.listener.handle_message = lambda message: None  # type: ignore[method-assign]
        requests.send(answered)
    return True


def the_cache() -> CoherentCache:
    found = caches["default"]
    assert isinstance(found, CoherentCache)
    return found


def test_next_request_sees_the_write_in_a_process_that_missed_the_notification(
    stale_process: Ask,
) -> None:
    cache.set("key", "old")
    assert stale_process("get", {}) == ("old", {})

    shown, cookies = send_request("post", {}, {"value": "new"})
    assert shown == "new"
    assert stale_process("get", {}) == ("old", {}), "it is not deaf, and shows nothing"
    assert stale_process("get", cookies) == ("new", cookies)


def test_next_request_sees_a_clear(stale_process: Ask) -> None:
    cache.set("key", "old")
    assert stale_process("get", {}) == ("old", {})

    _, cookies = send_request("delete", {})
    assert stale_process("get", {}) == ("old", {})
    assert stale_process("get", cookies)[0] == "nothing"


def test_second_write_keeps_the_first_in_the_cookie(stale_process: Ask) -> None:
    cache.set("key", "old")
    assert stale_process("get", {}) == ("old", {})

    _, cookies = send_request("post", {}, {"value": "new"})

    def write_elsewhere(_: HttpRequest) -> HttpResponse:
        cache.set_many({f"other-{number}": number for number in range(3)})
        return HttpResponse()

    request = RequestFactory().get("/")
    request.COOKIES = cookies
    later = read_your_writes(write_elsewhere)(request).cookies[COOKIE].value
    assert later != cookies[COOKIE]
    assert stale_process("get", {COOKIE: later})[0] == "new"


def test_read_only_request_gets_no_cookie_and_uses_local_copies() -> None:
    levels = []

    def look(_: HttpRequest) -> HttpResponse:
        levels.append(the_cache().tiers.reading.get())
        return HttpResponse(cache.get("key"))

    cache.set("key", 1)
    assert not read_your_writes(look)(RequestFactory().get("/")).cookies
    assert levels == [None]


def test_cookie_lifetime_covers_max_staleness() -> None:
    response = read_your_writes(view)(RequestFactory().post("/", {"value": "new"}))
    morsel = response.cookies[COOKIE]
    assert (morsel["max-age"], morsel["httponly"], morsel["samesite"]) == (61, True, "Lax")


def test_publicly_cacheable_response_gets_no_cookie() -> None:
    posted = RequestFactory().post("/?Cache-Control=max-age=60", {"value": "new"})
    assert not read_your_writes(view)(posted).cookies
    posted = RequestFactory().post("/?Cache-Control=private,max-age=60", {"value": "new"})
    assert COOKIE in read_your_writes(view)(posted).cookies


@pytest.mark.parametrize("cookie", ["", "nonsense", "a:b:c"])
def test_invalid_cookie_is_ignored(cookie: str) -> None:
    cache.set("key", "value")
    assert send_request("get", {COOKIE: cookie})[0] == "value"


async def test_middleware_works_in_async_views() -> None:
    async def aview(_: HttpRequest) -> HttpResponse:
        await cache.aset("key", "new")
        return HttpResponse(await cache.aget("key"))

    response = await read_your_writes(aview)(AsyncRequestFactory().get("/"))
    assert response.content == b"new"

    async def look(_: HttpRequest) -> HttpResponse:
        reading = the_cache().tiers.reading.get()
        assert reading is not None
        return HttpResponse(str(max(reading.ticket.numbers.values())))

    request = AsyncRequestFactory().get("/")
    request.COOKIES = {COOKIE: response.cookies[COOKIE].value}
    entry = await the_cache().aget_entry("key")
    assert entry is not None
    assert (await read_your_writes(look)(request)).content == str(entry.version).encode()
