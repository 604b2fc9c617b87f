"""ASGI entry point: Django serves HTTP, and the dashboard serves WebSockets.

Run it with ``uvicorn config.asgi:application``.
"""

import os
import warnings

from django.conf import settings
from django.core.asgi import get_asgi_application

from concord_dashboard.asgi import with_dashboard

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "config.settings")
# Under ASGI each request runs in its own thread, which would leak a persistent connection.
os.environ.setdefault("CONN_MAX_AGE", "0")
# Django warns about WhiteNoise's files. They are small, so reading each in a thread is fine.
warnings.filterwarnings("ignore", "StreamingHttpResponse must consume synchronous iterators")

http_application = get_asgi_application()
application = with_dashboard(http_application)
# Read the key now, so that a missing key stops the process instead of failing the first login.
SECRET_KEY = settings.SECRET_KEY
