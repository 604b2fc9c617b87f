"""The loops of ``manage.py concord sweep``."""

import threading

import pytest

from coordination.management.subcommands import sweep


def test_loop_restarts_after_an_unexpected_exception(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sweep, "RESTART_DELAY_S", 0)
    attempts, stop = list[int](), threading.Event()

    def run(stop_event: threading.Event) -> None:
        attempts.append(len(attempts))
        if len(attempts) == 1:
            raise ZeroDivisionError
        stop_event.set()

    sweep._run_with_restarts("dividing", run, stop)
    assert attempts == [0, 1]
