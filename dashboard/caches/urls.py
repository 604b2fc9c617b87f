"""The routes of the cache and hash ring pages."""

from django.urls import path

from . import hash_ring_views, list_views, views

urlpatterns = [
    path("caches/", list_views.cache_list, name="caches"),
    path("caches/<path:alias>/", views.cache_detail, name="cache"),
    path("cache-invalidated/<path:alias>", views.invalidate, name="cache-invalidate"),
    path("cache-flushed/<path:alias>", views.flush, name="cache-flush"),
    path("cache-migrated/<path:alias>", views.migrate, name="cache-migrate"),
    path("cache-drained/<path:alias>", views.drain, name="cache-drain"),
    path("rings/", list_views.ring_list, name="rings"),
    path("ring/", hash_ring_views.hash_ring, name="ring"),
]
