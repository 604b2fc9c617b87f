"""The login and logout views."""

from __future__ import annotations

from typing import Any

from django.conf import settings
from django.contrib.auth import user_login_failed, views
from django.contrib.auth.decorators import login_not_required
from django.contrib.auth.forms import AuthenticationForm
from django.http import HttpRequest, HttpResponse, HttpResponseBase, HttpResponseRedirect
from django.utils.decorators import method_decorator
from django.views.decorators.cache import never_cache
from django.views.decorators.debug import sensitive_post_parameters

from coordination import conf
from coordination.base.admin.site_login import (
    find_login_url,
    find_page,
    is_dashboard_form,
    names_requested_page,
)

from ..package import PACKAGE, reverse_page, route_name
from .login_redirects import redirect_to_login
from .permissions import can_view
from .rendering import render_template


class ViewerLoginForm(AuthenticationForm):
    """Treats a user who may not view the dashboard exactly like a wrong password."""

    def confirm_login_allowed(self, user: Any) -> None:
        """Raise ValidationError unless `user` may view the dashboard."""
        if can_view(user):
            return
        # A throttle must count this attempt, or a missing lockout would confirm the password.
        credentials = {"username": self.cleaned_data["username"], "password": "*" * 20}
        user_login_failed.send(sender=__name__, credentials=credentials, request=self.request)
        raise self.get_invalid_login_error()


@method_decorator([login_not_required, sensitive_post_parameters(), never_cache], name="dispatch")
class DashboardLoginView(views.LoginView):
    """The login form if `LOGIN_URL` names this page, and otherwise a redirect to the login page."""

    form_class = ViewerLoginForm
    is_concord_login = True
    """Lets `site_login` recognize this view under either import name."""

    def dispatch(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponseBase:
        """Serve the form only as the site's login, because another may require a second factor."""
        login_url, next_url = find_login_url(), self.get_success_url()
        if login_url is None or not names_requested_page(login_url, request):
            return redirect_to_login(request, next_url)
        # Another page of the site may have sent a signed-in user here, and would do so again.
        if request.user.is_authenticated and _is_dashboard_page(next_url):
            return HttpResponseRedirect(next_url)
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


@method_decorator(login_not_required, name="dispatch")  # the session may have expired already
class DashboardLogoutView(views.LogoutView):
    """The logout view. Like Django's, it accepts only POST."""

    def get_default_redirect_url(self) -> str:
        """Return the URL of the login page, from which a login leads back to the dashboard."""
        login_url, overview = find_login_url(), reverse_page("overview")
        if login_url is None:
            return overview
        if is_dashboard_form(login_url):
            return login_url
        return redirect_to_login(self.request, overview)["Location"]


def _is_dashboard_page(url: str) -> bool:
    page = find_page(url)
    return (
        page is not None
        and PACKAGE in page[1].app_names
        and page[1].view_name != route_name("login")
    )
