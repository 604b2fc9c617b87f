"""Make the observer look current or stopped, in tests that run no observer process."""

from datetime import timedelta

import pytest
from django.db import connection
from django.utils import timezone

from coordination.base.observer.cursors import FEED_CURSOR
from coordination.base.observer.event_log import new_epoch
from coordination.models import Cursor
from dashboard.history.charts import CHARTS

# An observer that a test runs for a few steps would otherwise look stopped some seconds later.
_POSTDATE = """
CREATE OR REPLACE FUNCTION test_postdate() RETURNS trigger LANGUAGE plpgsql AS
$$ BEGIN NEW.updated_at := NEW.updated_at + interval '1 hour'; RETURN NEW; END $$;
CREATE OR REPLACE TRIGGER test_postdate BEFORE INSERT OR UPDATE ON concord_cursor FOR EACH ROW
WHEN (NEW.name = 'feed' AND abs(extract(epoch FROM clock_timestamp() - NEW.updated_at)) < 5)
EXECUTE FUNCTION test_postdate()"""


@pytest.fixture(autouse=True)
def current_observer(request):
    """Keep the observer's data fresh, however long the test takes, until `stop_observer()`."""
    marker = request.node.get_closest_marker("django_db")
    if marker is None or not marker.kwargs.get("transaction"):
        yield
        return
    request.getfixturevalue("transactional_db")
    with connection.cursor() as cursor:
        cursor.execute(_POSTDATE)
    resume_observer()
    CHARTS.clear()
    yield
    with connection.cursor() as cursor:
        cursor.execute("DROP FUNCTION test_postdate CASCADE")


def stop_observer(ago_s=60):
    """Date the observer's last progress `ago_s` seconds back. The minimum is 10."""
    _set_progress(-ago_s)


def resume_observer():
    """Make the observer's data fresh for the rest of the test."""
    _set_progress(3600)


def _set_progress(offset_s):
    progress = {"updated_at": timezone.now() + timedelta(seconds=offset_s)}
    Cursor.objects.update_or_create(
        name=FEED_CURSOR, defaults=progress, create_defaults=progress | {"epoch": new_epoch()}
    )
