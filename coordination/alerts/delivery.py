"""Sends the pending alerts. Any number of processes may do so at the same time.

A delivery is one alert on one channel (webhook or e-mail). A sender leases a delivery, sends it,
and records the result. If the sender dies in between, another sender repeats the delivery, with the
same id, once the lease has expired.
"""

import logging
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from functools import partial
from threading import Event
from typing import Final
from uuid import uuid4

from coordination import conf
from coordination.alerts import mail, repository, webhook
from coordination.alerts.content import Alert
from coordination.alerts.errors import AlertNotSent
from coordination.alerts.repository import AlertClaim
from coordination.connections.django_db.lifecycle import return_pooled_connections
from coordination.health.types import Cause, HealthStatus, Problem
from coordination.observing.polling_loop import PollIntervals, run_loop
from coordination.runtime import clock
from coordination.runtime.retry import pause_ms
from coordination.runtime.threads import start_thread

logger = logging.getLogger(__name__)

POLL: Final = PollIntervals(busy_s=1.0, idle_s=1.0)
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


def send_until(stop: Event) -> None:
    """Send alerts until `stop` is set. Each channel has a thread, so none delays another."""
    threads = [
        start_thread(partial(_run_channel, name, stop), f"concord-alerts-{name}", joined=False)
        for name in _channels()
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
    for name, send in _channels().items():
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
    return {name: _error_of(send, example) or "sent" for name, send in _channels().items()}


def _channels() -> Mapping[str, SendAlert]:
    alerts = conf.current().alerts
    timeout_s = alerts.timeout_ms / 1000
    channels: dict[str, SendAlert] = {}
    if alerts.webhook:
        channels["webhook"] = partial(webhook.send, webhook=alerts.webhook, timeout_s=timeout_s)
    if alerts.email:
        channels["email"] = partial(mail.send, addresses=alerts.email, timeout_s=timeout_s)
    return channels


def _run_channel(name: str, stop: Event) -> None:
    run_loop(
        f"Sending alerts by {name}",
        partial(send_pending, name, stop=stop),
        intervals=POLL,
        stop=stop,
        periodic=repository.prune,
        periodic_every_s=PRUNE_EVERY_S,
    )


def _attempt(claim: AlertClaim, channel: str, send: SendAlert) -> bool:
    """Send an alert that this process has leased, and record the result.

    Return whether the alert was sent.
    """
    limit = conf.current().alerts.max_attempts
    what = f"The alert that incident {claim.alert.incident_id} {claim.alert.event}"
    if claim.attempt > limit:
        error: str | None = "the last attempt reported no result"
    else:
        error = _error_of(send, claim.alert)
    if error is None:
        repository.mark_sent(claim)
        logger.info("%s was sent by %s.", what, channel)
    elif claim.attempt >= limit:
        repository.mark_failed(claim, error)
        logger.error("%s was not sent by %s, and has no attempts left: %s", what, channel, error)
    else:
        delay_ms = pause_ms(claim.attempt, base_ms=BACKOFF_BASE_MS, cap_ms=BACKOFF_CAP_MS)
        repository.schedule_retry(claim, error, delay_ms=delay_ms)
        logger.warning(
            "%s was not sent by %s, retrying in %d ms: %s", what, channel, delay_ms, error
        )
    return error is None


def _error_of(send: SendAlert, alert: Alert) -> str | None:
    try:
        send(alert)
    except AlertNotSent as error:
        return str(error)
    return None
