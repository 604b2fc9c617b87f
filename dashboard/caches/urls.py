"""The routes of the cache and hash ring pages."""

from django.urls import path

from coordination.caches import actions

from . import hash_ring_views, list_views, views
from .views import ACTIONS

urlpatterns = [
    path("caches/", list_views.cache_list, name="caches"),
    path("caches/<path:alias>/", views.cache_detail, name="cache"),
    path(
        "cache-invalidated/<path:alias>", ACTIONS.view(actions.invalidate), name="cache-invalidate"
    ),
    path("cache-flushed/<path:alias>", ACTIONS.view(actions.flush), name="cache-flush"),
    path("cache-migrated/<path:alias>", ACTIONS.view(actions.migrate), name="cache-migrate"),
    path("cache-drained/<path:alias>", ACTIONS.view(actions.drain), name="cache-drain"),
    path("rings/", list_views.ring_list, name="rings"),
    path("ring/", hash_ring_views.hash_ring, name="ring"),
]
