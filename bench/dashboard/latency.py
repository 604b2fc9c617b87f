"""Measures the time from a change of a counter to the frame in which Chromium shows it."""

import random
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass

from django.db import connections

from bench.dashboard.browser import logged_in_page, open_live
from bench.dashboard.figures import Figures, Totals, paint_delays, percentile
from bench.dashboard.system import observer_lag_ms, sequenced_events

PROBE = "a-probe"
"""The counter that is timed. Its name puts it at the top of the list."""
LAST_PAINT_MS = 10_000
# A new ResizeObserver fires after a frame's layout and before its paint, so it reads what the frame
# shows. A message that it posts is handled after the paint.
_RECORD_PAINTS = """([container, selector]) => {
  window.paints = [];
  const channel = new MessageChannel();
  channel.port1.onmessage = ({ data }) => paints.push([data, Date.now()]);
  const read = () => Number(document.querySelector(selector).textContent.replace(/\\D/g, ""));
  const beforePaint = new ResizeObserver(() => channel.port2.postMessage(read()));
  new MutationObserver(() => {
    beforePaint.disconnect();
    beforePaint.observe(document.documentElement);
  }).observe(document.querySelector(container), { subtree: true, childList: true, characterData: true });
}"""  # noqa: E501


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbePage:
    """A page that shows the timed counter, and the CSS selectors of the value and an ancestor."""

    path: str
    container: str
    value: str


DETAIL_PAGE = ProbePage(path=f"/counters/redis/{PROBE}", container="#value", value="#value .num")
LIST_PAGE = ProbePage(
    path="/counters/", container="#rows", value=f"#rows tr[data-id='redis {PROBE}'] td.strong"
)


def measure_latency(
    origin: str, session: str, shown: ProbePage, *, seconds: float, is_idle: bool
) -> Figures:
    """Open a page, and change the counter for `seconds`.

    Raises:
        CaseFailed: Chromium is missing, or the page did not load.
    """
    # Playwright runs an event loop in this thread, so Django's queries need another.
    with logged_in_page(origin, session) as page, ThreadPoolExecutor(1) as pool:
        from playwright.sync_api import TimeoutError  # noqa: A004

        open_live(page, origin + shown.path)
        page.wait_for_selector(shown.value)
        page.evaluate(_RECORD_PAINTS, [shown.container, shown.value])
        changes, figures = pool.submit(_change_counter, seconds, is_idle=is_idle).result()
        with suppress(TimeoutError):
            has_painted = "(value) => paints.at(-1)?.[0] >= value"
            page.wait_for_function(has_painted, arg=max(changes), timeout=LAST_PAINT_MS)
        delays = paint_delays(changes, page.evaluate("paints"))
    figures["unpainted"] = len(changes) - len(delays)
    if figures["unpainted"]:
        # Percentiles without the slowest changes would be too low.
        return figures
    return figures | {f"p{each}_ms": percentile(delays, each) for each in (50, 95, 99)}


def _change_counter(seconds: float, *, is_idle: bool) -> tuple[dict[int, float], Figures]:
    """Return the time in ms at which each value was reached, and the observer's figures."""
    from coordination import counter

    # Random pauses avoid keeping step with a poll. The loops slow down after a second without work.
    pauses_s = (1.3, 1.6) if is_idle else (0.02, 0.12)
    probe, changes, lags = counter(PROBE), dict[int, float](), list[float]()
    time.sleep(1)
    start = _read_totals()
    while not changes or time.monotonic() < start.at + seconds:
        time.sleep(random.uniform(*pauses_s))
        value = probe.add(1)
        changes[value] = time.time() * 1000
        if not is_idle:
            lags.append(observer_lag_ms())
    rates = _read_totals().rates_since(start)
    connections.close_all()
    lag = {"lag_p50_ms": percentile(lags, 50), "lag_max_ms": percentile(lags, 100)}
    return changes, rates | lag | {"changes": len(changes)}


def _read_totals() -> Totals:
    return Totals(counts={"events_per_second": sequenced_events()}, at=time.monotonic())
