"""The threads that record incidents and send their alerts.

Both the observer and the sweeper run them, so that each reports the death of the other.
"""

import threading

from coordination.alerts.delivery import send_until
from coordination.health.tracker import make_tracker_loop


def make_incident_threads(using: str, stop: threading.Event) -> list[threading.Thread]:
    """Return unstarted threads that run until `stop` is set."""
    return [
        make_tracker_loop(using).make_thread(stop),
        threading.Thread(target=send_until, args=(stop,), name="alerts"),
    ]
