"""The threads that record incidents and send their alerts.

Both `concord observe` and `concord sweep` run these threads, so that if one of the two processes
dies, the other still sends an alert.
"""

import threading

from coordination.alerts.delivery import channels, send_until
from coordination.alerts.outages.alerter import OutageAlerter
from coordination.health.tracker import make_tracker_loop
from coordination.runtime.wakeup import Wakeup


def make_incident_threads(using: str, stop: threading.Event) -> list[threading.Thread]:
    """Return the unstarted threads that record incidents and send alerts until `stop` is set."""
    wakeups = {name: Wakeup() for name in channels()}
    return [
        make_tracker_loop(using, OutageAlerter(using).update, wakeups.values()).make_thread(stop),
        threading.Thread(target=send_until, args=(stop, wakeups), name="alerts"),
    ]
