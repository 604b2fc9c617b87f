"""A WSGI app that uses its caches on import. Each request depends on another worker."""

import json
import os

import django
from django.conf import settings
from django.core.cache import caches

from tests.support.waiting import until

django.setup()


def has_local_hit(cache):
    cache.get("flags")
    return cache.tiers.local_copy(cache.name_of("flags")) is not None


def warm_up():
    for cache in (caches["default"], caches["owned"]):
        cache.get_or_set("flags", dict, None)
        until(lambda cache=cache: has_local_hit(cache))


def application(environ, start_response):
    cache, owned = caches["default"], caches["owned"]
    warm_up()
    until(lambda: owned.set(os.getpid(), 1) or owned.owner(os.getpid()) == owned.node)
    cache.incr("serving")
    until(lambda: cache.get("serving") == settings.WORKERS)
    _, listeners = cache.tiers.values.store.call("PUBSUB", "NUMSUB", cache.tiers.listener._own)
    start_response("200 OK", [])
    return [json.dumps({"pid": os.getpid(), "node": owned.node, "listeners": listeners}).encode()]


caches["default"].set("serving", 0, None)
warm_up()
