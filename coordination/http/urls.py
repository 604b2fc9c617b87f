"""The single URL that serves all participants. Include it in the project's URLconf."""

from django.urls import path

from coordination.http.views import participants

app_name = "concord_http"
urlpatterns = [path("", participants, name="participants")]
