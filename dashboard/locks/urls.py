"""The routes of the lock pages."""

from django.urls import path

from . import views

urlpatterns = [
    path("locks/", views.lock_list, name="locks"),
    path("release-asked/", views.request_release_of_selected, name="locks-ask"),
    # A lock's name may contain slashes, so the action comes before the name in the path. The "-odd"
    # routes take the name from the query string, for names that are not safe in a path.
    path("locks/<str:store>/<slug:kind>/<path:name>", views.lock_detail, name="lock"),
    path("locks/<str:store>/<slug:kind>/", views.lock_detail, name="lock-odd"),
    path(
        "release-asked/<str:store>/<slug:kind>/<path:name>",
        views.request_release,
        name="lock-ask",
    ),
    path("release-asked/<str:store>/<slug:kind>/", views.request_release, name="lock-ask-odd"),
    path(
        "release-forced/<str:store>/<slug:kind>/<path:name>",
        views.force_release,
        name="lock-force",
    ),
    path("release-forced/<str:store>/<slug:kind>/", views.force_release, name="lock-force-odd"),
]
