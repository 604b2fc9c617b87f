"""Write the pending changes of write-back caches to the database, until stopped."""

import threading
from argparse import ArgumentParser
from collections.abc import Iterator, Mapping
from dataclasses import asdict
from typing import Any

from django.core.cache import caches
from django.core.management.base import CommandError
from django.db import Error as DatabaseError
from django.db import connections

from coordination.base.observer.polling_loop import PollIntervals, run_loop
from coordination.caches.backends.write_back import WriteBackCache
from coordination.caches.balance import balance
from coordination.caches.client.write_back.flusher import ROWS_MIN, Flusher
from coordination.caches.manual_flush import flush_and_count, report_flushes
from coordination.exceptions import CoordinationError
from coordination.kernel.suggestions import unknown_message
from coordination.management.command_origin import command_origin
from coordination.management.output import add_json_argument, write_report
from coordination.runtime.attempt_context import run_worker_job
from coordination.runtime.shutdown import stop_on_signal
from coordination.security.audit.actions import Action
from coordination.security.audit.api import intervention, system_user
from coordination.workers.heartbeats.sender import send_heartbeats_until
from coordination.workers.heartbeats.types import ProcessKind

PACE = PollIntervals(busy_s=0.02, idle_s=0.05)
"""The pauses between two flushes, while the cache is busy and while it is idle.

Even a busy cache gets a short pause, so that several changes of one key become one row write.
"""
DRAIN_S = 10.0
RETRY_S = 5.0


def add_arguments(parser: ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument(
        "caches", nargs="*", help="Aliases in CACHES (default: every write-back cache)."
    )
    parser.add_argument("--once", action="store_true", help="Flush the pending changes, then exit.")
    parser.add_argument(
        "--reason", default="", help="With --once, the reason to record in the audit log."
    )
    add_json_argument(parser)


def handle(options: Mapping[str, Any]) -> int:
    """Write the caches' pending changes to the database until SIGTERM or SIGINT, then once more.

    Return 1 if a cache still has unwritten changes after that.
    """
    selected = _select_caches(options["caches"])
    if options["once"]:
        with (
            command_origin(),
            intervention(
                Action.FLUSH_CACHE,
                object="cache",
                name=", ".join(selected),
                ids=list(selected),
                actor=system_user(),
                reason=options["reason"],
            ) as record,
        ):
            flushes = [flush_and_count(cache, wait_s=DRAIN_S) for cache in selected.values()]
            report_flushes(record, flushes)
        write_report(options, _balances(selected), _as_lines)
        return 0
    with stop_on_signal() as stop:
        _run_until(stop, selected)
        return _flush_remaining(selected, options)


def _flush_remaining(selected: Mapping[str, WriteBackCache], options: Mapping[str, Any]) -> int:
    done = [cache.flush(wait=DRAIN_S) for cache in selected.values()]
    write_report(options, _balances(selected), _as_lines)
    return 0 if all(done) else 1


def _select_caches(aliases: list[str]) -> dict[str, WriteBackCache]:
    available = {
        alias: cache for alias in caches if isinstance(cache := caches[alias], WriteBackCache)
    }
    for alias in aliases:
        if alias not in available:
            raise CommandError(unknown_message("write-back cache", alias, available))
    if not available:
        raise CommandError(
            "CACHES has no coordination.caches.WriteBackCache, so there is nothing to flush."
        )
    return {alias: available[alias] for alias in aliases or available}


def _run_until(stop: threading.Event, selected: Mapping[str, WriteBackCache]) -> None:
    loops = [
        threading.Thread(target=_flush, args=(alias, cache, stop), name=f"flush {alias}")
        for alias, cache in selected.items()
    ]
    for loop in loops:
        loop.start()
    send_heartbeats_until(stop, ProcessKind.FLUSH)
    for loop in loops:
        loop.join()


def _flush(alias: str, cache: WriteBackCache, stop: threading.Event) -> None:
    flusher = Flusher(cache.tiers.journal, cache.tiers.source_adapter)
    is_idle = False

    def step() -> int:
        nonlocal is_idle
        if is_idle:
            flusher.wait_for_changes()
        total, is_idle = 0, False
        while (done := run_worker_job(flusher.step)) >= ROWS_MIN and not stop.is_set():
            total += done
        is_idle = not total + done
        return total + done

    run_loop(
        f"flush loop of cache {alias!r}",
        step,
        intervals=PACE,
        stop=stop,
        periodic=flusher.retry,
        periodic_every_s=RETRY_S,
    )
    try:
        flusher.leave()
    except CoordinationError:
        return  # the flusher's leases will expire


def _balances(selected: Mapping[str, WriteBackCache]) -> dict[str, dict[str, Any]]:
    balances = {}
    for alias, cache in selected.items():
        try:
            balances[alias] = asdict(balance(cache))
        except (CoordinationError, DatabaseError) as error:
            balances[alias] = {"error": str(error)}
    connections.close_all()
    return balances


def _as_lines(balances: Mapping[str, Mapping[str, Any]]) -> Iterator[str]:
    for alias, counts in balances.items():
        summary = ", ".join(f"{name} {value}" for name, value in counts.items())
        yield f"{alias}: {summary}"
