"""Transactions whose arguments are encrypted, also while a key is missing or being rotated."""

import json

import pytest

from coordination import DecryptionFailed, InvalidArgument, distributed_transaction
from coordination.base.observer.tables import Event
from coordination.transactions.core.types import Outcome
from coordination.transactions.diagnostics.stuck_transactions import explain_transaction
from coordination.transactions.execution import action_runner, worker
from coordination.transactions.participants import branch_plan
from coordination.transactions.stores import encrypted_values
from coordination.transactions.stores.backends import store
from coordination.transactions.stores.tables import Barrier, Branch, Transaction, Witness
from tests.support.databases import WITH_LEDGERS
from tests.support.http.example_service import called
from tests.support.http.scripted_service import scripted
from tests.support.security.secret_participants import callback, received
from tests.support.transactions import broker, ledger
from tests.support.transactions.recovery import begun, row, sweep, work_off

pytestmark = WITH_LEDGERS

SECRET = "hunter2"
ARGS = {"secret": SECRET}


@pytest.fixture(autouse=True)
def _encrypting_with_workers(use_keys, settings):
    received.clear()
    settings.COORDINATION = settings.COORDINATION | {"PARTICIPANTS": [("test.*", "bank")]}
    use_keys("old")


def submit(*names, secret=SECRET, **options):
    tx = distributed_transaction("secret", wait=False, deadline=600, **options)
    for name in names:
        tx.enlist(f"test.secret.{name}", secret=secret)
    return tx.submit()


def recover():
    for _ in range(3):
        sweep()
        work_off()


def state(gid):
    return row(gid).outcome, row(gid).ended_at is not None


def stored_rows():
    tables = [model.objects.all() for model in (Transaction, Branch, Event)]
    tables += [model.objects.using(db) for model in (Witness, Barrier) for db in ledger.ALIASES]
    return repr([list(table.values()) for table in tables])


def callbacks():
    return {tuple(message.args) for message in broker.messages("test.secret")}


def vote(gid, *seqs):
    """Prepare branches and record their votes, without finishing them."""
    for work in store().claim(gid, seqs):
        action_runner.record_votes(gid, action_runner.prepare_branch(work), quorum=None)
    broker.clear()


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("keys", [(), ("old",)], ids=["clear rows", "old key"])
@pytest.mark.parametrize(
    ("protocol", "names", "steps"),
    [
        ("2pc", ["xa", "tcc"], {"xa", "reserve", "confirm"}),
        ("2pc", ["xa"], {"xa"}),
        ("2pc", ["xa", "last"], {"xa", "last"}),
        ("2pc", ["outer"], {"reserve", "confirm"}),
        ("3pc", ["xa", "tcc"], {"xa", "reserve", "confirm"}),
        ("saga", ["saga", "xa"], {"action", "xa"}),
    ],
)
def test_workers_get_clear_arguments_after_a_rotation(use_keys, keys, protocol, names, steps):
    use_keys(*keys)
    gid = submit(*names, protocol=protocol, then=callback(f"then {SECRET}"))
    use_keys("new", "old")
    recover()

    assert state(gid) == ("committed", True)
    assert set(received) == {(step, SECRET) for step in steps}
    assert callbacks() == {(SECRET,), (f"then {SECRET}",)}
    assert (SECRET in stored_rows()) == (not keys)


@pytest.mark.parametrize("first", [(), ("old",)], ids=["clear", "encrypted"])
@pytest.mark.parametrize("encrypt", [True, False])
def test_idempotency_key_compares_clear_arguments(use_keys, first, encrypt):
    use_keys(*first)
    gid = submit("xa", "tcc", key="order-1")
    use_keys("new", "old", ENCRYPT=encrypt)

    assert submit("xa", "tcc", key="order-1") == gid
    with pytest.raises(InvalidArgument, match="other branches or arguments"):
        submit("xa", "tcc", key="order-1", secret="other")
    with pytest.raises(InvalidArgument, match="other branches or arguments"):
        submit("xa", key="order-1")


def test_stored_digest_does_not_depend_on_encrypted_arguments():
    assert row(submit("xa", key="a")).digest == row(submit("xa", key="b", secret="other")).digest


def test_repeated_key_needs_the_encryption_key(use_keys):
    submit("xa", key="order-1")
    use_keys("new")

    with pytest.raises(DecryptionFailed, match="'old'"):
        submit("xa", key="order-1")


def test_retried_participant_enlists_the_same_nested_branches_after_a_rotation(use_keys):
    gid = submit("outer")

    def enlist(secret):
        nested = {"participant": "test.secret.tcc", "node": "bank", "using": "bank_b"}
        nested |= {"mode": "tcc", "args": {"secret": secret}}
        return store().enlist(gid, 1, [nested], max_branches=64, by="test")

    assert enlist(SECRET) == ("enlisted", [2])
    use_keys("new", "old")
    assert enlist(SECRET) == ("enlisted", [2])
    assert enlist("other")[0] == "differs"


def test_size_limit_applies_to_the_clear_arguments():
    largest = "x" * (64 * 1024 - len('{"secret":""}'))
    gid = submit("home", secret=largest)
    work_off()

    assert (state(gid), received) == (("committed", True), [("home", largest)])
    with pytest.raises(InvalidArgument):
        branch_plan.make_enlistment("test.secret.home", {"secret": largest + "x"})


@pytest.mark.parametrize("names", [["xa"], ["home"], ["xa", "tcc"], ["tcc", "xa"], ["last"]])
def test_missing_key_before_the_vote_aborts_with_its_cause(use_keys, names):
    gid = submit(*names)
    use_keys("new")
    recover()

    assert (state(gid), received) == (("aborted", True), [])
    assert "DecryptionFailed" in row(gid).reason
    assert "'old'" in row(gid).reason


@pytest.mark.parametrize(
    ("name", "args", "reason"),
    [
        ("failing_hold", {}, "ValueError (message hidden"),
        ("duplicate", {}, 'IntegrityError: violates unique constraint "emails_email_key"'),
        ("duplicate", {"deferred": True}, 'violates unique constraint "emails_email_key"'),
        ("refusing", {}, "out of stock"),
    ],
)
def test_reason_of_a_no_vote_names_the_error_without_its_values(name, args, reason, caplog):
    gid = begun([(f"test.secret.{name}", ARGS | args)])
    recover()

    assert reason in row(gid).reason
    assert SECRET not in stored_rows() + caplog.text
    assert ("Traceback" in caplog.text) == (name != "refusing")


def test_arguments_copied_from_another_transaction_are_rejected():
    gid, other = submit("xa"), submit("xa", secret="other")
    Branch.objects.filter(transaction=gid).update(args=Branch.objects.get(transaction=other).args)
    worker.prepare(gid, [1])

    assert (row(gid).outcome, received) == ("aborted", [])


def test_committed_pivot_votes_yes_without_its_key(use_keys):
    gid = submit("last")
    action_runner.prepare_branch(*store().claim(gid, [1]))  # the vote is lost
    use_keys("new")
    recover()

    assert (state(gid), received) == (("committed", True), [("last", SECRET)])


@pytest.mark.parametrize(
    ("protocol", "name", "outcome", "step"),
    [
        ("2pc", "tcc", "committed", "confirm"),
        ("2pc", "tcc", "aborted", "cancel"),
        ("saga", "saga", "aborted", "compensate"),
    ],
)
def test_decided_branch_waits_for_its_key(use_keys, protocol, name, outcome, step):
    gid = submit(name, "home", protocol=protocol)
    vote(gid, 1)
    if outcome == "committed":
        vote(gid, 2)
    else:
        action_runner.decide(gid, Outcome.ABORTED, reason="cancelled")
    use_keys("new")
    recover()

    assert state(gid) == (outcome, False)
    assert (step, SECRET) not in received
    assert "DecryptionFailed" in explain_transaction(gid).sentence

    use_keys("new", "old")
    recover()
    assert state(gid) == (outcome, True)
    assert received.count((step, SECRET)) == 1


def test_prepared_branch_commits_without_the_key_and_its_task_waits(use_keys):
    gid = submit("xa", "home")
    vote(gid, 1, 2)
    use_keys("new")
    recover()

    assert (state(gid), ledger.prepared("bank_a"), callbacks()) == (("committed", False), [], set())
    assert "DecryptionFailed" in explain_transaction(gid).sentence

    use_keys("old")
    recover()
    assert (state(gid), callbacks()) == (("committed", True), {(SECRET,)})


def test_then_task_waits_for_its_key_and_the_sweeper_goes_on(use_keys):
    gid = submit("home", then=callback(SECRET))
    vote(gid, 1)
    use_keys("new")
    other = begun()
    recover()

    assert (state(gid), state(other)) == (("committed", False), ("committed", True))
    assert "DecryptionFailed" in explain_transaction(gid).sentence
    assert "'old'" in encrypted_values.display_then(gid, row(gid).then_signature)

    use_keys("old")
    recover()
    assert (state(gid), callbacks()) == (("committed", True), {(SECRET,)})
    assert encrypted_values.display_then(gid, row(gid).then_signature)["args"] == [SECRET]


def test_capacity_hold_of_a_counter_waits_for_its_key(use_keys):
    gid = begun([("concord.counter.add", {"counter": "secret:stock", "amount": 1})])
    vote(gid, 1)
    use_keys("new")
    recover()
    assert state(gid) == ("committed", False)

    use_keys("old")
    recover()
    assert state(gid) == ("committed", True)


def test_http_service_gets_clear_arguments_or_no_request(use_keys):
    with scripted() as service, called(service.url, timeout=20):
        voted, unvoted = begun([("far.add", ARGS)]), begun([("far.add", ARGS)])
        vote(voted, 1)
        use_keys("new")
        recover()
        assert (state(voted), state(unvoted)) == (("committed", False), ("aborted", False))
        assert "DecryptionFailed" in explain_transaction(voted).sentence

        use_keys("old")
        recover()

    requests = [json.loads(body) for body in service.bodies]
    assert sorted(request["phase"] for request in requests) == ["cancel", "commit", "prepare"]
    assert all(request["args"] == ARGS for request in requests)
    assert SECRET not in stored_rows()
