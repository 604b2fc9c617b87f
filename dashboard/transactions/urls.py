"""The routes of the transaction pages."""

from django.urls import path, re_path

from . import views

_TRANSACTION_ROUTES = {
    "transaction": ("", views.transaction_detail),
    "transaction-events": (r"events\.json", views.download_events),
    "transaction-retry": ("retry", views.retry),
    "transaction-retry-all": ("retry-all", views.retry_all),
    "transaction-acknowledge": ("acknowledge", views.acknowledge),
    "transaction-resolve": ("resolve", views.resolve),
    "transaction-done-by-hand": ("done-by-hand", views.mark_done_by_hand),
}
# The first pattern is part of the released routes. The second also allows underscores in NODE.
_GID_PATTERNS = (r"(?P<gid>[a-z0-9-]{1,64})", r"(?P<gid>[a-z0-9_-]{1,64})")


urlpatterns = [
    path("transactions/", views.transaction_list, name="transactions"),
    path("transactions-retried/", views.retry_selected, name="transactions-retry"),
    *(
        re_path(rf"^transactions/{gid}/{suffix}$", view, name=name)
        for gid in _GID_PATTERNS
        for name, (suffix, view) in _TRANSACTION_ROUTES.items()
    ),
]
