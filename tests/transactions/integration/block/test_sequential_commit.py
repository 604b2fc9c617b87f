"""UNSAFE_SEQUENTIAL_COMMIT commits databases that cannot prepare, one after the other."""

from contextlib import ExitStack, contextmanager, suppress

import pytest
from django.db import DatabaseError, IntegrityError, connections, transaction

from coordination import NotSupportedByStore, OutcomeUnknown
from coordination.connections.django_db import atomic_blocks
from tests.support.scratch_databases import scratch_database
from tests.support.transactions.block.writes import add, recorded, visible
from tests.support.transactions.ledger import execute

pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.cases(oldest=1),
]

BOTH = ("first", "second")
PARENT = "parent int REFERENCES ledger (id) DEFERRABLE INITIALLY DEFERRED"


@contextmanager
def ledger_database(using, entry):
    connections.settings[using] = connections.configure_settings({"default": entry})["default"]
    try:
        execute(using, f"CREATE TABLE ledger (id int PRIMARY KEY, amount int, {PARENT})")
        execute(using, "INSERT INTO ledger VALUES (1, 100, NULL)")
        yield
    finally:
        connections[using].close()
        del connections[using], connections.settings[using]


@pytest.fixture(params=["sqlite", "postgresql"])
def unprepared(request, transactional_db, tmp_path, settings):
    with ExitStack() as stack:
        for using in BOTH:
            entry = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(tmp_path / using)}
            if request.param == "postgresql":
                server = request.getfixturevalue("plain_server")
                server.set_max_prepared(0)
                entry = stack.enter_context(scratch_database(server.url, f"sequential_{using}"))
            stack.enter_context(ledger_database(using, entry))
        usual = settings.COORDINATION
        allow_sequence(settings)
        yield
        settings.COORDINATION = usual


def allow_sequence(settings, *, is_allowed=True):
    settings.COORDINATION = settings.COORDINATION | {"UNSAFE_SEQUENTIAL_COMMIT": is_allowed}


@pytest.mark.usefixtures("unprepared")
def test_both_commit_before_the_hooks_but_only_with_the_setting(block_on, settings):
    seen = []

    def write():
        with block_on(*BOTH):
            transaction.on_commit(lambda: seen.append(visible(*BOTH)), using="first")
            with suppress(KeyError), transaction.atomic("second"):
                add(*BOTH, cents=10)
                raise KeyError
            add(*BOTH)

    write()
    allow_sequence(settings, is_allowed=False)
    with pytest.raises(NotSupportedByStore, match="UNSAFE_SEQUENTIAL_COMMIT"):
        write()

    assert seen == [visible(*BOTH)] == [[101, 101]]
    assert not recorded().exists()


@pytest.mark.usefixtures("unprepared")
def test_deferred_foreign_key_in_either_database_commits_nothing(block_on):
    block = block_on(*BOTH)
    for using in BOTH:
        with pytest.raises(IntegrityError), block:
            transaction.on_commit(pytest.fail, using="first")
            add(*BOTH, cents=10)
            execute(using, "UPDATE ledger SET parent = 7")
    with block:
        add(*BOTH)

    assert visible(*BOTH) == [101, 101]


@pytest.mark.parametrize("unprepared", ["sqlite"], indirect=True)
def test_failure_after_the_first_commit_names_the_database(unprepared, block_on):
    execute("first", "PRAGMA busy_timeout = 1")
    reader = connections.create_connection("first")
    try:
        reader.cursor().executescript("BEGIN; SELECT * FROM ledger")  # its lock blocks a commit
        with pytest.raises(OutcomeUnknown) as raised, block_on(*BOTH):
            transaction.on_commit(pytest.fail, using="first")
            add(*BOTH)
    finally:
        reader.close()

    assert isinstance(raised.value, DatabaseError)
    assert (raised.value.store, visible(*BOTH)) == ("first", [100, 101])
    assert not atomic_blocks.open_aliases()


@pytest.mark.usefixtures("ledgers")
def test_databases_that_can_prepare_still_share_their_commit(block_on, settings):
    allow_sequence(settings)
    with block_on("default", "bank_a"):
        add("default", "bank_a")

    assert recorded().get().outcome == "committed"
