"""`manage.py visitor_transfer`: the process that a visitor of the demo kills."""

from typing import Any

from django.core.management.base import BaseCommand, CommandError

from examples.bank.crash.transfer import visitor_transfer
from examples.bank.databases import atomic_spans_both


class Command(BaseCommand):
    help = "Move money between the visitor's two accounts, in one atomic() block."
    requires_system_checks = []

    def handle(self, *_: Any, **options: Any) -> None:
        if not atomic_spans_both():
            raise CommandError(
                "ATOMIC_DATABASES must list the bank's databases: set DEMO_ATOMIC=1."
            )
        visitor_transfer()
