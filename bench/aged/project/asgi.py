"""The ASGI application, with the dashboard's WebSocket."""

from django.core.asgi import get_asgi_application

from concord_dashboard.asgi import with_dashboard

application = with_dashboard(get_asgi_application())
