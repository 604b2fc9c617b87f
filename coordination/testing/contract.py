"""The rules that every transaction participant must follow, with one test for each rule.

Each test creates its own branches and runs their steps with the same code that a worker runs. It
checks the results through `observe`.
"""

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any, ClassVar

import pytest
from django.db import connections

from coordination.exceptions import CoordinationError
from coordination.kernel import typed_values
from coordination.runtime.children import start_method
from coordination.testing import child_processes, forged_requests, step_faults
from coordination.testing.branch_driver import BranchDriver, DrivenBranch
from coordination.testing.state_diff import diff, is_zero
from coordination.transactions.core.types import ActualOutcome, BranchBallot, Mode, Vote
from coordination.transactions.participants import registry

SELF_COMMIT_REASONS = ("by itself", "transaction itself")
"""Phrases in a no vote's reason which show that the participant's code ran its own COMMIT or
ROLLBACK.
"""

EXTERNAL_ADVICE = (
    "The step has an effect that its database cannot roll back. Make it a Saga or TCC class with "
    "external = True, so that Concord does not take a failed attempt for one without effect."
)
RESULT_ADVICE = (
    "ctx.result is None here, and the request may not have arrived. Make compensate or "
    "cancel void the idempotency key ctx.branch, or repeat the request with it and undo that."
)
KEY_ADVICE = "Pass ctx.branch as the idempotency key of every effect outside the step's database."


def _check(condition: object, message: str) -> None:
    """Fail the test unless `condition` is true. Unlike `assert`, this works under `python -O`."""
    __tracebackhide__ = True
    if not condition:
        raise AssertionError(message)


@contextmanager
def _advising(advice: str) -> Iterator[None]:
    """Add `advice` to the message of a check that fails in the block."""
    try:
        yield
    except AssertionError as error:
        raise AssertionError(f"{error}. {advice}") from error


class ParticipantContract:
    """A base class of pytest tests which check that a transaction participant follows the rules.

    Subclass it and define `participant`, `args` and `observe`.
    """

    participant: ClassVar[str]
    """The participant's name, as passed to `enlist`."""

    patience: ClassVar[float] = 20
    """Seconds for which a test retries a failing or busy step. Also named `retry_timeout`."""

    def args(self) -> Mapping[str, Any]:
        """Return arguments with which a commit changes the result of `observe()`."""
        raise NotImplementedError

    def observe(self) -> Any:
        """Read the state that the participant changes: a number, or a dict or list of numbers."""
        raise NotImplementedError

    def effect(self, before: Any) -> Any:
        """Return what `observe` should return after one commit, given what it returned before."""
        return NotImplemented

    def refused_args(self) -> Mapping[str, Any] | None:
        """Return arguments for which the participant votes no, or None to skip that check."""
        return None

    def disturb(self) -> None:
        """Optionally change the participant's data between prepare and commit or cancel."""

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        cls.is_participant_contract = hasattr(cls, "participant")
        if "retry_timeout" in vars(cls):
            cls.patience = vars(cls)["retry_timeout"]

    is_participant_contract: ClassVar[bool] = False

    @pytest.fixture(autouse=True)
    def _driver_fixture(self, request: pytest.FixtureRequest) -> Iterator[None]:
        """Create the `BranchDriver`, and afterwards cancel the branches that the test left
        unfinished.
        """
        self.driver = BranchDriver(self.participant, self.patience)
        # `args` may need the subclass's fixtures, which pytest would set up after this one.
        for name in [each for each in request.fixturenames if each != request.fixturename]:
            request.getfixturevalue(name)
        self._require_autocommit()
        yield
        self.driver.clean_up()

    # Basic behaviour

    def test_a_commit_takes_effect(self) -> None:
        before = self.observe()
        self._commit(self._prepared_branch())

        _check(
            self._has_changed(before),
            "a commit did not change observe(): return args() that have a visible effect",
        )

    def test_a_cancel_leaves_nothing(self) -> None:
        self._require_undoable()
        before = self.observe()
        self._cancel(self._prepared_branch())

        self._assert_unchanged(before, "a branch that was prepared and cancelled")

    def test_a_no_leaves_nothing(self) -> None:
        args = self.refused_args()
        if args is None:
            pytest.skip("refused_args is not defined")
        before, branch = self.observe(), self.driver.branch(args)
        ballot = branch.prepare()
        _check(
            ballot.vote is Vote.NO,
            f"the participant voted {ballot.vote} for refused_args(), but should have voted no",
        )
        self._cancel(branch)

        self._assert_unchanged(before, "a branch that voted no")

    def test_its_arguments_are_json(self) -> None:
        given = dict(self.args())
        try:
            self.driver.enlisted(given)
        except CoordinationError as error:
            raise AssertionError(f"{self.participant} cannot be enlisted: {error}") from error
        try:
            received = typed_values.unwrap(
                json.loads(json.dumps(typed_values.wrap(given), allow_nan=False))
            )
        except (CoordinationError, TypeError, ValueError) as error:
            raise AssertionError(f"args() cannot be sent as JSON: {error}") from error
        _check(
            received == given,
            f"args() returned {given!r}, but the participant would receive {received!r}",
        )

    # Idempotency

    def test_a_prepare_that_comes_twice_is_done_once(self) -> None:
        single_change = self._change_of_one_commit()
        before, branch = self.observe(), self._prepared_branch()
        prepared = self.observe()
        self._require_yes(branch.prepare(), "on a repeated prepare, the participant")
        self._assert_equal(self.observe(), prepared, "a second prepare")
        self._commit(branch)

        self._assert_effect(single_change, before, "prepared twice and committed")

    def test_a_commit_that_comes_twice_is_done_once(self) -> None:
        single_change = self._change_of_one_commit()
        before, branch = self.observe(), self._prepared_branch()
        self._commit(branch)
        self._commit(branch)

        self._assert_effect(single_change, before, "committed twice")

    def test_a_cancel_that_comes_twice_is_done_once(self) -> None:
        self._require_undoable()
        before, branch = self.observe(), self._prepared_branch()
        self._cancel(branch)
        self._cancel(branch)

        self._assert_unchanged(before, "a branch that was cancelled twice")

    def test_two_prepares_at_the_same_time_are_done_once(self) -> None:
        self._require_child_processes()
        single_change = self._change_of_one_commit()
        before, branch = self.observe(), self._new_branch()
        branch.open = True
        both = child_processes.start_concurrently(lambda: branch.prepare().vote, number=2)
        votes = [child.result() for child in both]
        _check(
            votes == [Vote.YES] * 2,
            f"two concurrent prepares voted {votes}, but both should have voted yes",
        )
        self._commit(branch)

        self._assert_effect(single_change, before, "prepared twice concurrently and committed")

    # Out-of-order requests

    def test_a_cancel_of_what_was_never_prepared_changes_nothing(self) -> None:
        before = self.observe()
        self._cancel(self._new_branch())

        self._assert_unchanged(before, "a cancel without a prepare")

    def test_a_prepare_that_comes_after_its_cancel_is_refused(self) -> None:
        self._require_undoable()
        before, never, undone = self.observe(), self._new_branch(), self._prepared_branch()
        self._cancel(never)
        self._cancel(undone)
        for branch, scenario in ((never, "a late first prepare"), (undone, "a second prepare")):
            vote = branch.prepare().vote
            _check(
                vote is Vote.NO,
                f"{scenario} after the cancel voted {vote}, so the branch would never be finished",
            )

        self._assert_unchanged(before, "a prepare after its cancel")

    def test_a_commit_of_what_was_never_prepared_is_not_told_as_done(self) -> None:
        before = self.observe()
        result = self._new_branch().commit()
        _check(
            result.actual is ActualOutcome.HEURISTIC_ROLLBACK,
            f"a commit of an unknown branch returned {result.actual}, but should have been "
            "rejected",
        )

        self._assert_unchanged(before, "a commit without a prepare")

    def test_a_cancel_after_its_commit_is_not_told_as_done(self) -> None:
        enlisted = self.driver.enlisted(dict(self.args()))
        if enlisted.mode is Mode.SAGA and enlisted.undoable:
            pytest.skip("a saga step has no commit of its own, so it can always be compensated")
        single_change = self._change_of_one_commit()
        before, branch = self.observe(), self._prepared_branch()
        self._commit(branch)
        actual = branch.cancel().actual
        _check(
            actual is ActualOutcome.HEURISTIC_COMMIT,
            f"a cancel of a committed branch returned {actual}, but should have been rejected",
        )

        self._assert_effect(single_change, before, "committed, then sent a cancel")

    def test_after_the_deadline_it_does_nothing(self) -> None:
        before, branch = self.observe(), self._new_branch()
        vote = branch.prepare(remaining_ms=0).vote
        _check(
            vote is Vote.NO, f"a prepare after the deadline voted {vote}, but should have voted no"
        )
        self._cancel(branch)

        self._assert_unchanged(before, "a prepare after the deadline")

    # Rules for the participant's own code

    def test_its_body_does_not_commit_by_itself(self) -> None:
        ballot = self._new_branch().prepare()
        commits_itself = ballot.actual is ActualOutcome.HEURISTIC_COMMIT or any(
            words in ballot.reason for words in SELF_COMMIT_REASONS
        )
        _check(not commits_itself, f"{ballot.reason}: a cancel could not undo this work")

    def test_neither_commit_nor_cancel_refuses(self) -> None:
        self._require_undoable()
        for finish in (self._commit, self._cancel):
            # Run them in sequence, because two branches with the same arguments may need the same
            # lock.
            branch = self._prepared_branch()
            self.disturb()
            finish(branch)

    # Lost requests and replies

    def test_a_lost_reply_can_be_cancelled(self) -> None:
        self._require_cancellable_after_failure()
        before = self.observe()
        branch = self._failed_branch(step_faults.lose_reply)

        self._assert_cancel_restores(branch, before, "a lost reply, followed by a cancel,")

    def test_a_lost_request_can_be_cancelled(self) -> None:
        self._require_cancellable_after_failure()
        before = self.observe()
        branch = self._failed_branch(step_faults.lose_request)

        self._assert_cancel_restores(branch, before, "a lost request, followed by a cancel,")

    def test_a_repeat_after_a_lost_reply_is_done_once(self) -> None:
        single_change = self._change_of_one_commit()
        before = self.observe()
        branch = self._failed_branch(step_faults.lose_reply)
        with _advising(KEY_ADVICE):
            self._require_yes(branch.prepare(), "after a lost reply, the participant")
            self._commit(branch)

            self._assert_effect(single_change, before, "repeated after a lost reply and committed")

    # Crashes

    def test_killed_in_its_prepare_it_can_be_asked_again(self) -> None:
        self._require_child_processes()
        single_change = self._change_of_one_commit()
        before, branch = self.observe(), self._new_branch()
        branch.open = True
        child_processes.start(
            lambda: self._crash_during(branch, "body", branch.prepare)
        ).wait_until_killed()
        if self._runs_locally(branch) and not self._is_external():
            with _advising(EXTERNAL_ADVICE):
                self._assert_unchanged(before, "a prepare whose process was killed before it voted")
        self._require_yes(branch.prepare(), "after a crash during prepare, the participant")
        self._commit(branch)

        self._assert_effect(
            single_change, before, "killed during prepare, prepared again and committed"
        )

    def test_killed_in_its_prepare_it_can_be_cancelled(self) -> None:
        self._require_cancellable_after_failure()
        self._require_child_processes()
        before, branch = self.observe(), self._new_branch()
        branch.open = True
        child_processes.start(
            lambda: self._crash_during(branch, "body", branch.prepare)
        ).wait_until_killed()

        self._assert_cancel_restores(
            branch, before, "a branch that was killed during prepare and then cancelled"
        )

    def test_what_a_killed_process_prepared_is_committed_by_another(self) -> None:
        self._require_child_processes()
        single_change = self._change_of_one_commit()
        before, branch = self.observe(), self._new_branch()
        branch.open = True
        child_processes.start(lambda: child_processes.die(branch.prepare())).wait_until_killed()
        self._require_yes(
            branch.prepare(), "for a branch that a killed process had prepared, the participant"
        )
        self._commit(branch)

        self._assert_effect(
            single_change, before, "prepared by a process that was killed, and committed"
        )

    def test_killed_in_its_commit_it_is_committed_by_another(self) -> None:
        self._require_child_processes()
        single_change = self._change_of_one_commit()
        before, branch = self.observe(), self._prepared_branch()
        child_processes.start(
            lambda: self._crash_during(branch, "confirm", branch.commit)
        ).wait_until_killed()
        self._commit(branch)

        self._assert_effect(single_change, before, "killed during commit, then committed again")

    def test_killed_in_its_cancel_it_is_cancelled_by_another(self) -> None:
        self._require_undoable()
        self._require_child_processes()
        before, branch = self.observe(), self._prepared_branch()
        child_processes.start(
            lambda: self._crash_during(branch, "cancel", branch.cancel)
        ).wait_until_killed()
        self._cancel(branch)

        self._assert_unchanged(
            before, "a branch that was killed during cancel and then cancelled again"
        )

    # HTTP services

    def test_a_service_does_nothing_that_is_not_signed(self) -> None:
        branch = self._new_branch()
        if branch.work.mode is not Mode.HTTP:
            pytest.skip("the participant is not an HTTP service")
        before = self.observe()
        branch.open = True
        for scenario, status in forged_requests.send_forged_requests(branch.work):
            _check(
                status not in (200, 409, 425),
                f"{scenario} got status {status}, but should have been rejected",
            )
            self._assert_unchanged(before, scenario)

    # Internal methods

    def _new_branch(self) -> DrivenBranch:
        return self.driver.branch(dict(self.args()))

    def _prepared_branch(self) -> DrivenBranch:
        branch = self._new_branch()
        self._require_yes(branch.prepare(), "the participant")
        return branch

    def _failed_branch(self, fault: step_faults.Fault) -> DrivenBranch:
        """Return a branch whose first attempt has failed, and whose vote is not known."""
        branch = self._new_branch()
        if self._runs_locally(branch) or fault is step_faults.lose_reply:
            with self._injected(branch, "body", fault):
                self._require_yes(branch.prepare(), "the participant")
        return branch

    def _require_yes(self, ballot: BranchBallot, subject: str) -> None:
        _check(
            ballot.vote is not Vote.READ_ONLY,
            f"{subject} voted read_only: return args() that change something",
        )
        _check(ballot.vote is Vote.YES, f"{subject} voted no for args(): {ballot.reason}")

    def _commit(self, branch: DrivenBranch) -> None:
        result = branch.commit()
        _check(
            result.actual is ActualOutcome.COMMITTED,
            f"the commit of a prepared branch returned {result.actual}: {result.reason}",
        )

    def _cancel(self, branch: DrivenBranch) -> None:
        result = branch.cancel()
        _check(
            result.actual is ActualOutcome.ABORTED,
            f"the cancel returned {result.actual}: {result.reason}",
        )

    def _change_of_one_commit(self) -> Any:
        """Commit one branch, and return the resulting change in the value of `observe()`.

        If the test class defines `effect()`, the expected change is already known. In that case,
        commit nothing and return None.
        """
        before = self.observe()
        if self.effect(before) is not NotImplemented:
            return None
        self._commit(self._prepared_branch())
        return diff(before, self.observe())

    def _assert_effect(self, single_change: Any, before: Any, scenario: str) -> None:
        after = self.observe()
        expected = self.effect(before)
        if expected is not NotImplemented:
            self._assert_equal(after, expected, scenario)
            return
        actual = diff(before, after)
        _check(
            actual == single_change,
            f"{scenario}: observe() changed by {actual!r}, "
            f"but one commit changes it by {single_change!r}",
        )

    def _has_changed(self, before: Any) -> bool:
        after, expected = self.observe(), self.effect(before)
        if expected is not NotImplemented:
            self._assert_equal(after, expected, "a commit")
            return True
        return not is_zero(diff(before, after))

    def _assert_unchanged(self, before: Any, scenario: str) -> None:
        after = self.observe()
        _check(after == before, f"{scenario} changed observe() from {before!r} to {after!r}")

    def _assert_cancel_restores(self, branch: DrivenBranch, before: Any, scenario: str) -> None:
        """Cancel a branch whose attempt failed, and check that nothing of that attempt remains."""
        advice = RESULT_ADVICE if self._is_external() else EXTERNAL_ADVICE
        with _advising(advice) if self._runs_locally(branch) else nullcontext():
            self._cancel(branch)
            self._assert_unchanged(before, scenario)

    def _assert_equal(self, actual: Any, expected: Any, scenario: str) -> None:
        _check(
            actual == expected, f"{scenario}: observe() returned {actual!r} instead of {expected!r}"
        )

    def _is_external(self) -> bool:
        registered = registry.find(self.participant)
        return registered is not None and registered.external

    def _runs_locally(self, branch: DrivenBranch) -> bool:
        """Return whether the participant runs in this process, in a transaction of its database.

        Only then can a test kill a step before its work is durable. The result is False for a
        remote service, and for a participant that writes to an external store.
        """
        registered = registry.find(branch.work.participant)
        return bool(branch.work.using) and registered is not None and not registered.external_store

    def _crash_during(self, branch: DrivenBranch, step: str, run_step: Callable[[], Any]) -> None:
        """Run a participant's step and kill the current process, which must be a forked child.

        The crash comes after the participant's function returns and before its work is durable. If
        the step runs remotely or writes to an external store, the crash comes after the whole step
        has completed.
        """
        with self._injected(branch, step, step_faults.crash):
            run_step()
        child_processes.die()

    def _injected(
        self, branch: DrivenBranch, step: str, fault: step_faults.Fault
    ) -> AbstractContextManager[None]:
        """Inject `fault` during a block, if the participant has this step and runs it locally."""
        registered = registry.find(branch.work.participant)
        if registered is None or not (getattr(registered, step) and self._runs_locally(branch)):
            return nullcontext()
        return step_faults.injected(registered, step, fault)

    def _require_cancellable_after_failure(self) -> None:
        if self._is_external() and not self.driver.enlisted(dict(self.args())).undoable:
            pytest.skip("an external pivot is repeated after a failure, and never cancelled")

    def _require_undoable(self) -> None:
        if not self.driver.enlisted(dict(self.args())).undoable:
            pytest.skip(
                "a last resource commits when it votes, so it is never cancelled afterwards"
            )

    def _require_child_processes(self) -> None:
        if not start_method.may_fork():
            # A new interpreter would lack the test's mocks, and so might call real services.
            pytest.skip("this test forks the test process, which is safe only on Linux")
        using = self.driver.enlisted(dict(self.args())).using
        if not child_processes.is_shared_database(using):
            pytest.skip(f"{using!r} is an in-memory database, which other processes cannot open")

    def _require_autocommit(self) -> None:
        try:
            using = self.driver.enlisted(dict(self.args())).using
        except CoordinationError:
            return  # each check reports this error itself
        if using and connections[using].in_atomic_block:
            pytest.fail(
                f"{using!r} is inside atomic(), but the contract tests need real commits. Use "
                "@pytest.mark.django_db(transaction=True) with pytest-django, or "
                "TransactionTestCase with unittest.",
                pytrace=False,
            )


def participant_contract(
    participant: str,
    *,
    args: Callable[[], Mapping[str, Any]],
    observe: Callable[[], Any],
    effect: Callable[[Any], Any] | None = None,
    refused_args: Callable[[], Mapping[str, Any]] | None = None,
    disturb: Callable[[], None] | None = None,
) -> type[ParticipantContract]:
    """Return a test class for a registered participant. Assign it to a name in the test module.

    Args:
        participant: The participant's name, as passed to `enlist`.
        args: Returns the arguments for one branch.
        observe: Reads the current value of the state that the participant changes.
        effect: Maps the observed value before a commit to the value after it. Without it,
            `observe` must return numbers, or dicts and lists of numbers.
        refused_args: Returns arguments for which the participant votes no.
        disturb: Changes state that a commit could depend on. Called between prepare and commit
            or cancel.
    """
    attributes: dict[str, Any] = {
        "participant": participant,
        "args": lambda _self: args(),
        "observe": lambda _self: observe(),
    }
    if effect is not None:
        attributes["effect"] = lambda _self, before: effect(before)
    if refused_args is not None:
        attributes["refused_args"] = lambda _self: refused_args()
    if disturb is not None:
        attributes["disturb"] = lambda _self: disturb()
    return type("ParticipantContract", (ParticipantContract,), attributes)
