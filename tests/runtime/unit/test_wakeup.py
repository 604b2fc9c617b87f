"""Notifying a waiter never fails in the notifying thread."""

import asyncio

from coordination.runtime.wakeup import Wakeup


def test_event_loop_that_closes_during_a_notification_is_ignored() -> None:
    class ClosingLoop(asyncio.SelectorEventLoop):
        def call_soon_threadsafe(self, *args, **options):
            self.close()  # as the loop's own thread may do at this moment
            return super().call_soon_threadsafe(*args, **options)

    wakeup = Wakeup()
    wakeup.loop = ClosingLoop()

    wakeup.notify()

    assert wakeup.is_notified
