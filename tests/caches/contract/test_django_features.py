"""Django features that use a cache: sessions, page caching and template fragments."""

import uuid
from collections.abc import Iterator

import pytest
from asgiref.sync import sync_to_async
from django.contrib.sessions.backends.base import SessionBase
from django.core.cache import cache, caches
from django.core.cache.utils import make_template_fragment_key
from django.db import connections
from django.http import HttpRequest, HttpResponse
from django.middleware.cache import CacheMiddleware, FetchFromCacheMiddleware, UpdateCacheMiddleware
from django.template import engines
from django.test import RequestFactory
from django.utils.module_loading import import_string
from pytest_django import Settings

from coordination.caches.backends.coherent import CoherentCache
from tests.support.caches.backends import entry

SESSIONS = "django.contrib.sessions.backends"


@pytest.fixture(autouse=True)
def project(backend: str, settings: Settings) -> Iterator[None]:
    """A project with two aliases of this backend."""
    prefix = f"test-{uuid.uuid4().hex[:12]}"
    settings.CACHES = {
        "default": {**entry(backend), "KEY_PREFIX": prefix},
        "other": {**entry(backend), "KEY_PREFIX": f"{prefix}-other"},
    }
    yield
    for each in caches.all():
        each.clear()


def test_aliases_do_not_see_or_clear_each_other() -> None:
    assert isinstance(caches["other"], CoherentCache)
    cache.set("key", 1)
    assert caches["other"].get("key") is None
    caches["other"].set("key", 2)
    cache.clear()
    assert caches["other"].get("key") == 2


def session_store(engine: str) -> type[SessionBase]:
    store: type[SessionBase] = import_string(f"{SESSIONS}.{engine}.SessionStore")
    return store


@pytest.mark.django_db
@pytest.mark.parametrize("engine", ["cache", "cached_db"])
def test_sessions(settings: Settings, engine: str) -> None:
    store: type[SessionBase] = session_store(engine)
    session = store()
    session["cart"] = [1, 2]
    session.save()
    again = store(session.session_key)
    assert again["cart"] == [1, 2]
    assert again.exists(str(session.session_key))
    again["cart"] = [3]
    again.save()
    assert store(session.session_key)["cart"] == [3]
    former = session.session_key
    again.cycle_key()
    assert again.session_key != former
    assert "cart" not in store(former)
    again.flush()
    assert again.session_key is None


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("engine", ["cache", "cached_db"])
async def test_async_sessions(engine: str) -> None:
    store: type[SessionBase] = session_store(engine)
    session = store()
    await session.aset("cart", [1])
    await session.asave()
    again = store(session.session_key)
    assert await again.aget("cart") == [1]
    await again.adelete()
    assert await store(session.session_key).aget("cart") is None
    await sync_to_async(connections.close_all)()


def page(request: HttpRequest) -> HttpResponse:
    response = HttpResponse(f"page {uuid.uuid4()}")
    response.set_cookie("seen", "yes")
    return response


def test_cache_middleware_caches_pages() -> None:
    get = RequestFactory().get
    middleware = UpdateCacheMiddleware(FetchFromCacheMiddleware(page))
    first = middleware(get("/page"))
    again = middleware(get("/page"))
    assert again.content == first.content
    assert again.cookies == first.cookies
    # A response read from the cache can be cached again.
    assert UpdateCacheMiddleware(lambda _: again)(get("/page")).content == first.content
    assert middleware(get("/other")).content != first.content


def test_cache_middleware_uses_its_timeout_and_alias() -> None:
    get = RequestFactory().get
    middleware = CacheMiddleware(page, cache_alias="other", page_timeout=60, key_prefix="pages")
    first = middleware(get("/page"))
    assert first["Cache-Control"] == "max-age=60"
    assert middleware(get("/page")).content == first.content
    cache.clear()
    assert middleware(get("/page")).content == first.content
    caches["other"].clear()
    assert middleware(get("/page")).content != first.content


def test_template_fragment_caching() -> None:
    template = engines["django"].from_string(
        '{% load cache %}{% cache 60 side user using="other" %}{{ text }}{% endcache %}'
    )
    assert template.render({"user": "ada", "text": "first"}) == "first"
    assert template.render({"user": "ada", "text": "second"}) == "first"
    assert template.render({"user": "bob", "text": "third"}) == "third"
    key = make_template_fragment_key("side", ["ada"])
    assert caches["other"].get(key) == "first"
    assert caches["other"].delete(key) is True
    assert template.render({"user": "ada", "text": "second"}) == "second"
