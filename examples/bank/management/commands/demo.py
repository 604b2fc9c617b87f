"""`manage.py demo`: creates the bank's accounts and runs the SmallBank mix until it is stopped."""

import json
import signal
import time
from argparse import ArgumentParser
from collections.abc import Iterator
from contextlib import contextmanager
from queue import Empty, SimpleQueue
from typing import Any

from django.conf import settings
from django.core.management.base import BaseCommand, CommandError
from django.db import InterfaceError, OperationalError, ProgrammingError, connections

from examples.bank.demo.actors import Actor
from examples.bank.demo.clerks import Clerks
from examples.bank.demo.mail_room import MailRoom
from examples.bank.demo.scenes import Scenes
from examples.bank.demo.shoppers import Shoppers
from examples.bank.load import Load
from examples.bank.money import in_units
from examples.bank.seed_data import seed
from examples.bank.totals import total

REPORT_S = 5.0
RETRY_S = 1.0


class Command(BaseCommand):
    help = "Run the bank's transactions at a chosen rate until SIGTERM or SIGINT."
    # `make up` has run the checks, and a check that queries a store would fail during an outage.
    requires_system_checks = []

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("--rate", type=float, default=20, help="transactions per second")
        parser.add_argument("--seconds", type=float, default=0, help="duration; 0 means no limit")
        parser.add_argument("--accounts", type=int, default=200, help="total number of accounts")
        parser.add_argument(
            "--threads", type=int, default=4, help="maximum number of transactions in flight"
        )
        parser.add_argument("--seed", type=int, default=1, help="random seed of the transactions")
        parser.add_argument("--clerks", type=int, default=0, help="threads that acquire locks")
        parser.add_argument(
            "--letters", type=float, default=0, help="statements published per second"
        )
        parser.add_argument("--no-load", action="store_true", help="only create the accounts")
        parser.add_argument(
            "--json", action="store_true", help="print only a JSON summary at the end"
        )

    def handle(self, *_: Any, **options: Any) -> None:
        """Create the accounts, run and report the load, and drain it.

        Raises:
            CommandError: an option is out of range or the bank's databases are not migrated.
        """
        self._quiet: bool = options["json"]
        try:
            load = Load(
                rate=options["rate"],
                threads=options["threads"],
                seed=options["seed"],
                accounts=options["accounts"],
            )
        except ValueError as error:
            raise CommandError(str(error)) from error
        try:
            with _stop_signals() as self._signals:
                if self._seed(options["accounts"]) and not options["no_load"]:
                    actors = _actors(clerks=options["clerks"], letters=options["letters"])
                    for actor in actors:
                        actor.start()
                    self._run_load(load, options["seconds"])
                    for actor in actors:
                        actor.stop(within_s=REPORT_S)
        finally:
            connections.close_all()

    def _seed(self, accounts: int) -> bool:
        """Create the accounts, waiting for the databases. Return False if stopped while waiting."""
        while True:
            try:
                seed(accounts)
            except ProgrammingError as error:
                raise CommandError(
                    "The bank's databases are not migrated: run `manage.py migrate --database "
                    f"bank_a`, and the same for bank_b ({error})."
                ) from error
            except (OperationalError, InterfaceError) as error:
                self._print(f"waiting for the bank's databases: {str(error).strip()}")
                connections.close_all()
                if self._wait_for_stop(RETRY_S):
                    return False
            else:
                self._print(f"{accounts} accounts are open")
                return True

    def _run_load(self, load: Load, seconds: float) -> None:
        stop_at = time.monotonic() + seconds if seconds > 0 else None
        load.start()
        earlier = load.statistics()
        while not self._wait_for_stop(_pause(stop_at)):
            now = load.statistics()
            self._print(now.since(earlier).as_line())
            earlier = now
            if stop_at is not None and time.monotonic() >= stop_at:
                break
        summary = load.stop()
        if load.in_flight:
            self._print(f"gave up waiting for {load.in_flight} in flight")
        if self._quiet:
            self.stdout.write(json.dumps(summary.as_dict()))
        else:
            self._print(f"all: {summary.as_line()}")
            self._print_total()

    def _print_total(self) -> None:
        try:
            now = total()
        except (OperationalError, InterfaceError) as error:
            self._print(f"could not read the total: {str(error).strip()}")
            return
        self._print(f"total {in_units(now.cents)}, in flight {in_units(now.in_flight)}")

    def _wait_for_stop(self, within_s: float) -> bool:
        try:
            self._signals.get(timeout=within_s)
        except Empty:
            return False
        return True

    def _print(self, line: str) -> None:
        if not self._quiet:
            self.stdout.write(line)
            self.stdout.flush()


def _actors(*, clerks: int, letters: float) -> list[Actor]:
    has_scenes = getattr(settings, "DEMO_SCENES", False)
    actors = [Clerks(clerks), MailRoom(letters, reminds=has_scenes), Scenes(enabled=has_scenes)]
    if has_scenes:
        from examples.bank.demo.back_office import BackOffice  # needs the TASKS setting

        actors.append(BackOffice())
    if getattr(settings, "DEMO_ATOMIC", False):
        actors.append(Shoppers())
    return actors


def _pause(stop_at: float | None) -> float:
    if stop_at is None:
        return REPORT_S
    return max(0.0, min(REPORT_S, stop_at - time.monotonic()))


@contextmanager
def _stop_signals() -> Iterator[SimpleQueue[int]]:
    """Collect SIGTERM and SIGINT in a queue.

    The handler runs in the main thread, which may be holding any lock. `SimpleQueue.put` is
    reentrant, whereas `Event.set` could deadlock.
    """
    received: SimpleQueue[int] = SimpleQueue()
    before = {
        number: signal.signal(number, lambda number, _: received.put(number))
        for number in (signal.SIGTERM, signal.SIGINT)
    }
    try:
        yield received
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
