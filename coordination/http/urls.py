"""The URL at which other services call this project's participants in distributed transactions.

One URL serves all participants. Include this module in the project's URLconf.
"""

from django.urls import path

from coordination.http.views import participants

app_name = "concord_http"
urlpatterns = [path("", participants, name="participants")]
