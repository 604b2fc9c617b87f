"""Sends the pending alerts. Any number of processes may do so at the same time.

A delivery is one alert on one channel (webhook or e-mail). A sender leases a delivery, sends it,
and records the result. If the sender dies in between, another sender repeats the delivery, with the
same id, once the lease has expired.
"""

import logging
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from functools import partial
from itertools import count
from threading import Event
from typing import Final
from uuid import uuid4

from coordination import conf
from coordination.alerts import mail, repository, webhook
from coordination.alerts.content import Alert
from coordination.alerts.errors import AlertNotSent
from coordination.alerts.repository import AlertClaim
from coordination.base.observer.polling_loop import PollIntervals, run_loop
from coordination.connections.django_db.lifecycle import return_pooled_connections
from coordination.health.types import Cause, HealthStatus, Problem
from coordination.runtime import clock
from coordination.runtime.retry import pause_ms
from coordination.runtime.threads import start_thread
from coordination.runtime.wakeup import Wakeup

logger = logging.getLogger(__name__)

POLL: Final = PollIntervals(busy_s=60.0, idle_s=60.0)
"""The safety net. The incident tracker wakes the senders."""
PENDING_POLL_S: Final = 1.0
PRUNE_EVERY_S: Final = 3_600
BACKOFF_BASE_MS, BACKOFF_CAP_MS = 2_000, 300_000
LEASE_MARGIN_MS: Final = 30_000
"""The time added to a sender's lease on an alert, beyond the longest possible send.

The margin lets the sender record the result before another sender may repeat the alert.
"""
STOP_WAIT_S: Final = 2.0
"""How long a shutdown waits for alerts that are being sent.

An alert whose send does not finish in time is sent again once its lease has expired.
"""

SendAlert = Callable[[Alert], None]


def send_until(stop: Event, wakeups: Mapping[str, Wakeup] | None = None) -> None:
    """Send alerts until `stop` is set. Each channel has a thread, so none delays another.

    Args:
        wakeups: for each channel, what is notified when an incident opens or closes.
    """
    threads = [
        start_thread(
            partial(_run_channel, name, stop, (wakeups or {}).get(name)),
            f"concord-alerts-{name}",
            joined=False,
        )
        for name in channels()
    ]
    if threads:
        stop.wait()
    until = clock.monotonic() + STOP_WAIT_S
    for thread in threads:
        thread.join(max(0.0, until - clock.monotonic()))


def send_pending(channel: str | None = None, *, stop: Event | None = None) -> int:
    """Attempt the deliveries that are due, and return how many were sent.

    Args:
        channel: `webhook` or `email`. By default, each configured channel in turn.
        stop: once it is set, no further attempt starts.
    """
    sent = 0
    lease_ms = conf.current().alerts.timeout_ms * mail.TIMEOUTS_PER_EMAIL + LEASE_MARGIN_MS
    for name, send in channels().items():
        while channel in (None, name) and not (stop and stop.is_set()):
            repository.create_missing(name)
            claim = repository.claim_next(name, lease_ms=lease_ms)
            if claim is None:
                break
            return_pooled_connections()
            sent += _attempt(claim, name, send)
    return sent


def send_test() -> dict[str, str]:
    """Send an example alert on each channel, and return "sent" or the error for each.

    The example is marked as a test, and has the incident id 0. Nothing is stored.
    """
    now = datetime.fromtimestamp(clock.time_ns() / 1e9, UTC)
    example = Alert(
        id=str(uuid4()),
        event="test",
        node=conf.current().node,
        incident_id=0,
        problem=Problem(cause=Cause.SWEEPER_MISSING, status=HealthStatus.DEGRADED),
        started_at=now,
        ended_at=None,
        dashboard_url=None,
    )
    return {name: _error_of(send, example) or "sent" for name, send in channels().items()}


class DirectDelivery:
    """Sends one alert on one channel from a thread, with retries, and without the database."""

    def __init__(self, alert: Alert, channel: str) -> None:
        self.is_sent = False
        self._cancelled = Event()
        start_thread(partial(self._run, alert, channel), f"concord-alerts-{channel}", joined=False)

    def cancel(self) -> None:
        """Start no further attempt."""
        self._cancelled.set()

    def _run(self, alert: Alert, channel: str) -> None:
        send = channels()[channel]
        for attempt in count(1):
            error, delay_ms = _send(alert, attempt, channel, send)
            self.is_sent = error is None
            if delay_ms is None or self._cancelled.wait(delay_ms / 1000):
                return


def channels() -> Mapping[str, SendAlert]:
    """Return the function that sends an alert, for each configured channel."""
    alerts = conf.current().alerts
    timeout_s = alerts.timeout_ms / 1000
    senders: dict[str, SendAlert] = {}
    if alerts.webhook:
        senders["webhook"] = partial(webhook.send, webhook=alerts.webhook, timeout_s=timeout_s)
    if alerts.email:
        senders["email"] = partial(mail.send, addresses=alerts.email, timeout_s=timeout_s)
    return senders


def _run_channel(name: str, stop: Event, wakeup: Wakeup | None = None) -> None:
    has_pending = False

    def step() -> int:
        nonlocal has_pending
        sent = send_pending(name, stop=stop)
        has_pending = repository.has_pending(name)
        return sent

    run_loop(
        f"Sending alerts by {name}",
        step,
        wakeup=wakeup,
        due_in=lambda: PENDING_POLL_S if has_pending else None,
        intervals=POLL,
        stop=stop,
        periodic=repository.prune,
        periodic_every_s=PRUNE_EVERY_S,
    )


def _attempt(claim: AlertClaim, channel: str, send: SendAlert) -> bool:
    """Send an alert that this process has leased, and record the result.

    Return whether the alert was sent.
    """
    error, delay_ms = _send(claim.alert, claim.attempt, channel, send)
    if error is None:
        repository.mark_sent(claim)
    elif delay_ms is None:
        repository.mark_failed(claim, error)
    else:
        repository.schedule_retry(claim, error, delay_ms=delay_ms)
    return error is None


def _send(
    alert: Alert, attempt: int, channel: str, send: SendAlert
) -> tuple[str | None, int | None]:
    """Make one attempt and log it. Return its error, and the delay before a retry, if any."""
    limit, delay_ms = conf.current().alerts.max_attempts, None
    what = f"The alert that incident {alert.incident_id} {alert.event}"
    error = "the last attempt reported no result" if attempt > limit else _error_of(send, alert)
    if error is None:
        logger.info("%s was sent by %s.", what, channel)
    elif attempt >= limit:
        logger.error("%s was not sent by %s, and has no attempts left: %s", what, channel, error)
    else:
        delay_ms = pause_ms(attempt, base_ms=BACKOFF_BASE_MS, cap_ms=BACKOFF_CAP_MS)
        logger.warning(
            "%s was not sent by %s, retrying in %d ms: %s", what, channel, delay_ms, error
        )
    return error, delay_ms


def _error_of(send: SendAlert, alert: Alert) -> str | None:
    try:
        send(alert)
    except AlertNotSent as error:
        return str(error)
    return None
