"""The exceptions' base classes, fields, codes and exports."""

import pickle

import pytest

import coordination
from coordination import exceptions
from coordination.exceptions import CoordinationError

LEAVES = CoordinationError.__subclasses__()
BUILTINS = {
    exceptions.StoreUnavailable: ConnectionError,
    exceptions.OutcomeUnknown: TimeoutError,
    exceptions.NotSupportedByStore: NotImplementedError,
    exceptions.InvalidName: ValueError,
    exceptions.InvalidArgument: ValueError,
    exceptions.StaleToken: RuntimeError,
    exceptions.ConflictError: RuntimeError,
    exceptions.UnknownParticipant: LookupError,
    exceptions.TransactionAborted: RuntimeError,
}


@pytest.mark.parametrize(("leaf", "builtin"), BUILTINS.items())
def test_each_error_subclasses_a_builtin(
    leaf: type[CoordinationError], builtin: type[Exception]
) -> None:
    with pytest.raises(builtin):
        raise leaf("broken", name="order:42", store="redis", reason="because")


@pytest.mark.parametrize("leaf", BUILTINS)
def test_each_error_can_be_pickled(leaf: type[CoordinationError]) -> None:
    error = leaf("broken", name="order:42", store="redis", reason="because")

    arrived = pickle.loads(pickle.dumps(error))  # noqa: S301

    assert str(arrived) == "broken"
    assert vars(arrived) == vars(error)


def test_only_an_unknown_outcome_may_have_been_applied() -> None:
    unknown = [leaf for leaf in BUILTINS if leaf.applied is None]

    assert unknown == [exceptions.OutcomeUnknown]
    assert all(leaf.applied is False for leaf in BUILTINS if leaf not in unknown)


def test_the_code_is_the_class_name_in_snake_case() -> None:
    assert exceptions.NotSupportedByStore.code == "not_supported_by_store"
    assert exceptions.TransactionAborted().code == "transaction_aborted"


def test_message_defaults_to_the_docstring() -> None:
    assert str(exceptions.StoreUnavailable()) == exceptions.StoreUnavailable.__doc__


def test_an_abort_names_its_transaction_and_reason() -> None:
    error = exceptions.TransactionAborted("no", gid="bank-1", reason="insufficient funds")

    arrived = pickle.loads(pickle.dumps(error))  # noqa: S301

    assert (arrived.gid, arrived.reason) == ("bank-1", "insufficient funds")


def test_star_import_of_exceptions_does_not_shadow_a_primitive() -> None:
    public = {name: value for name, value in vars(exceptions).items() if name[0] != "_"}

    for name in public.keys() & set(coordination.__all__):
        assert issubclass(public[name], CoordinationError)


def test_every_exception_is_exported_from_the_package() -> None:
    for error in vars(exceptions).values():
        if isinstance(error, type) and issubclass(error, CoordinationError):
            assert getattr(coordination, error.__name__) is error
