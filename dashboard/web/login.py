"""The login and logout views."""

from __future__ import annotations

from typing import Any
from urllib.parse import urlsplit

from django.conf import settings
from django.contrib.auth import views
from django.contrib.auth.decorators import login_not_required
from django.http import HttpRequest, HttpResponse, HttpResponseBase
from django.utils.decorators import method_decorator

from coordination import conf

from ..package import reverse_page
from .permissions import get_login_url
from .rendering import render_template


@method_decorator(login_not_required, name="dispatch")
class DashboardLoginView(views.LoginView):
    """The login page. A user who is already logged in is redirected."""

    redirect_authenticated_user = True

    def dispatch(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponseBase:
        """Redirect to the project's own login page, if any, which may require a second factor."""
        login_url, host = urlsplit(get_login_url()), request.get_host()
        # Under ASGI, `request.path` lacks a FORCE_SCRIPT_NAME that the proxy has removed.
        own_paths = {request.path.rstrip("/"), reverse_page("login").rstrip("/")}
        if login_url.netloc not in {"", host} or login_url.path.rstrip("/") not in own_paths:
            return views.redirect_to_login(self.get_success_url(), get_login_url())
        return super().dispatch(request, *args, **kwargs)

    def get_default_redirect_url(self) -> str:
        """Return the URL of the overview, used when the request has no `next` parameter."""
        return reverse_page("overview")

    def get_context_data(self, **kwargs: Any) -> dict[str, Any]:
        """Add the node name, and whether to show the hint about the demo user."""
        demo = getattr(settings, "DEMO", False)
        return super().get_context_data(**kwargs) | {"demo": demo, "node": conf.current().node}

    def render_to_response(self, context: dict[str, Any], **kwargs: Any) -> HttpResponse:
        """Render the login form."""
        return render_template(self.request, "login.html", context)


class DashboardLogoutView(views.LogoutView):
    """The logout view. Like Django's, it accepts only POST."""

    def get_default_redirect_url(self) -> str:
        """Return the URL of the login page."""
        return get_login_url()
