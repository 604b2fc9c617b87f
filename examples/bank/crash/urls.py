"""The route of the demo's card."""

from django.urls import path

from examples.bank.crash.views import crash

urlpatterns = [path("crash", crash, name="demo-crash")]
