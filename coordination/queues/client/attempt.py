"""`HandlerAttempt`: a reserved message, as the code that runs its handler sees it."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from coordination.exceptions import HandlerTimeout
from coordination.kernel.callables import layers
from coordination.queues.client.delivery import Delivery, identity_of, progress_of
from coordination.queues.client.interruption import AttemptInterruption
from coordination.queues.core.attempt_history import AttemptEnding
from coordination.queues.core.attempt_pace import AttemptPace
from coordination.queues.core.outage_rules import OutageRecord
from coordination.queues.core.types import POSTPONE_MS, SettleAction, Settlement
from coordination.runtime import clock
from coordination.runtime.attempt_context import on_skip
from coordination.runtime.attempt_identity import AttemptIdentity, enter_attempt
from coordination.security.redaction import redact_text

Report = tuple[int, float, float | None, str]
"""A report's serial number, `done`, `total` and `note`. A named tuple would be slow to pickle."""


class HandlerAttempt:
    """The consumer's work on one delivery. The project's code receives only `delivery`."""

    attachment: Any = None
    """Data of the consumer's `Handler`. It is copied to a child process and back."""
    outage: OutageRecord | None = None
    """The consumer keeps this between deliveries. It is copied to a child process and back."""
    hold: OutageRecord | None = None
    """The outage that held back the message's function when this attempt began."""
    may_repeat: Callable[[BaseException], bool] | None = None
    """Whether the project's code may run again after an error. None until that code starts."""
    is_only_start = False
    """Whether a task with one attempt has started. Only its own `Postpone` may then release it."""
    ending = AttemptEnding.DONE
    """What an ack of this attempt means for health. It is copied back from a child process."""
    run_s = 0.0
    pause_s = 0.0
    """The longest time that the finished attempt went without progress."""
    timeout_s: float | None = None
    """How long the handler may run."""
    report: Report | None = None
    """The handler's latest report of its progress. It reaches the parent while a child runs."""
    is_error_examined = False
    """Whether it is decided if the handler's exception uses the attempt."""
    is_uncommitted = False
    """Whether an atomic handler has claimed the inbox's record, and has not begun to commit."""
    _stoppers: tuple[Callable[[], object], ...] = ()
    _restart_timer: Callable[[float], object] | None = None
    _share_report: Callable[[Any], object] | None = None
    _share_uncommitted: Callable[[bool], object] | None = None

    def __init__(self, delivery: Delivery) -> None:
        self.delivery = delivery
        self.progress = progress_of(delivery)
        self.interruption = AttemptInterruption()
        self.reserved_at = clock.monotonic()
        self.pace = AttemptPace(self.reserved_at)

    def postpone(self, reason: str, *, delay_ms: int = POSTPONE_MS) -> None:
        """Have the consumer put the message back without counting the attempt.

        Health shows `reason` if this keeps happening.
        """
        # The further lines of a database's error may quote a row.
        shown = redact_text(reason.partition("\n")[0])
        release = Settlement(self.delivery.receipt, SettleAction.RELEASE, delay_ms, shown)
        self.progress.withdraw(release)

    def make_current(self, function: Callable[..., object]) -> None:
        """Mark the locks that `function` acquires as this attempt's.

        The attempt counts as skipped if `@locked` skips `function`, rather than a helper.
        """

        def note(skipped: object) -> None:
            if any(layer is skipped for layer in layers(function, decorators=True)):
                self.ending = AttemptEnding.SKIPPED

        on_skip.set(note)
        run = f"message:{self.delivery.queue.name}:{identity_of(self.delivery)}"
        enter_attempt(AttemptIdentity(run=run, function=function))

    def share(
        self, *, report: Callable[[Any], object], is_uncommitted: Callable[[bool], object]
    ) -> None:
        """In a child process, pass each new value of these attributes to the parent."""
        self._share_report = report
        self._share_uncommitted = is_uncommitted

    def set_uncommitted(self, is_uncommitted: bool) -> None:
        """Change `is_uncommitted`, where a parent can read it after it has killed this process."""
        self.is_uncommitted = is_uncommitted
        if self._share_uncommitted is not None:
            self._share_uncommitted(is_uncommitted)

    def set_report(self, report: Report) -> None:
        """Replace the handler's report. This does not block."""
        self.report = report
        _serial_number, done, _total, _note = report
        if self._share_report is not None:
            self._share_report(report)
        elif done != self.pace.done:
            self.pace = self.pace.after_progress(done, clock.monotonic())

    def use_timer(self, restart: Callable[[float], object] | None) -> None:
        """Set or remove the function behind `restart_timeout`."""
        self._restart_timer = restart

    def set_timeout(self, seconds: float) -> None:
        """Replace the consumer's `timeout` for this attempt, from the next `restart_timeout`.

        The attempt's `Handler` must be interruptible.
        """
        self.timeout_s = seconds

    def restart_timeout(self, extra_s: float = 0) -> None:
        """Let the attempt run for `timeout_s` plus `extra_s`, from now.

        The project's code starts without `extra_s`, and Concord's own work with it.
        """
        if self._restart_timer is not None:
            self._restart_timer(extra_s)

    def on_timeout(self, stop: Callable[[], object]) -> None:
        """Have `time_out` call `stop` from another thread. It must not block."""
        self._stoppers += (stop,)

    def time_out(self, error: HandlerTimeout) -> None:
        """Take the attempt away from its thread, and stop the handler as far as possible."""
        self.progress.time_out()
        self.interruption.request(error)
        for stop in self._stoppers:
            with suppress(RuntimeError):  # no thread can be started
                stop()
