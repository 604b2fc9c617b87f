"""The contexts of synchronous code in the test's own process."""

import asyncio
import unittest
from functools import partial

from django.core.management import BaseCommand, call_command
from django.db import transaction
from django.http import StreamingHttpResponse
from django.test import TestCase, TransactionTestCase

from coordination import distributed_atomic, election
from tests.support.contexts import web
from tests.support.contexts.programs import CALLER, TRANSACTION, call, recording, transact
from tests.support.transactions.block.writes import elsewhere


def view(program, site):
    web.serve_wsgi(partial(call, program))


def view_under_asgi(program, site):
    asyncio.run(web.serve_asgi(partial(call, program), url="/sync"))


def atomic_request(program, site):
    """Run `inside` as a view under ATOMIC_REQUESTS, and `outside` as a middleware."""

    def around(proceed):
        call(program, recording(program, TRANSACTION)(lambda _: proceed()))

    with web.database_options(ATOMIC_REQUESTS=True):
        web.serve_wsgi(program.inside, around=around)


def streaming_response(program, site):
    """Run the whole program while the response is being read."""

    def content():
        yield b"before"
        call(program)
        yield b"after"

    web.serve_wsgi(lambda: StreamingHttpResponse(content()))


def streaming_view(program, site):
    """Run `outside` around a view that returns before its response runs the transaction."""

    def content():
        yield b"before"
        transact(program)
        yield b"after"

    with recording(program, CALLER):
        web.serve_wsgi(lambda: program.outside(lambda: StreamingHttpResponse(content())))


def command(program, site):
    class Command(BaseCommand):
        requires_system_checks = ()

        def handle(self, **options):
            call(program)

    call_command(Command())


def thread(program, site):
    elsewhere(partial(call, program))


def block(program, site, *, aliases):
    def in_block(program):
        with recording(program, TRANSACTION), distributed_atomic(*aliases):
            program.inside()

    call(program, in_block)


def manual_commit(program, site):
    call(program, _commit_manually)


def manual_commit_in_new_thread(program, site):
    """Like `manual_commit`, but the connection does not exist yet when `outside` begins."""
    elsewhere(partial(manual_commit, program, site))


def _commit_manually(program):
    transaction.set_autocommit(False)
    try:
        with recording(program, TRANSACTION):
            program.inside()
            transaction.commit()
    finally:
        transaction.rollback()
        transaction.set_autocommit(True)


def commit_hook(program, site):
    """Run the whole program in the hook of another transaction, whose caller is the caller."""
    with recording(program, CALLER):
        _after_commit(lambda: program.outside(partial(transact, program)))


def enclosed_commit_hook(program, site):
    """Like `commit_hook`, but `outside` also surrounds the other transaction."""
    call(program, lambda _: _after_commit(partial(transact, program)))


def _after_commit(hook):
    with transaction.atomic():
        transaction.on_commit(hook)


def leader(program, site):
    """Run the program as an election's leader, which starts again if it loses its term."""
    with recording(program, CALLER):
        candidate = election(site.resource, **site.lease_options)
        candidate.run(lambda _: program.outside(partial(transact, program)))


def in_test_case(program, site):
    class Case(TestCase):
        databases = "__all__"

        def runTest(self):  # noqa: N802
            call(program, self.transact)

        def transact(self, program):
            with self.captureOnCommitCallbacks(execute=True):
                transact(program)

    unittest.TestSuite([Case()]).run(unittest.TestResult())


def in_transaction_test_case(program, site):
    class Case(TransactionTestCase):
        databases = "__all__"

        def runTest(self):  # noqa: N802
            call(program)

        def _fixture_teardown(self):
            """Leave the rows to the surrounding test, which reads and then deletes them."""

    unittest.TestSuite([Case()]).run(unittest.TestResult())
