"""The SmallBank mix: chooses the next transaction and lists its branches.

The caller supplies the random source, so the same source gives the same choices. The amounts of a
transaction's legs sum to zero, which is why the total of both databases is conserved.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from random import Random
from typing import Any

from examples.bank.databases import DRAWERS, database_of, other_database
from examples.bank.money import DEPOSIT_MAX, PAYMENT_MAX


class BankOperation(StrEnum):
    """The six transactions of SmallBank."""

    BALANCE = "balance"
    DEPOSIT_CHECKING = "deposit_checking"
    TRANSACT_SAVINGS = "transact_savings"
    AMALGAMATE = "amalgamate"
    WRITE_CHECK = "write_check"
    SEND_PAYMENT = "send_payment"


WEIGHTS: Mapping[BankOperation, int] = {
    BankOperation.BALANCE: 15,
    BankOperation.DEPOSIT_CHECKING: 15,
    BankOperation.TRANSACT_SAVINGS: 15,
    BankOperation.AMALGAMATE: 15,
    BankOperation.WRITE_CHECK: 15,
    BankOperation.SEND_PAYMENT: 25,
}
"""H-Store's default weights, in percent."""

WITHDRAWALS = 0.25
"""The share of TransactSavings operations that withdraw. SmallBank's own only deposit."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionChoice:
    """One generated transaction. `peer` and `drawer` are in the other database than `account`."""

    operation: BankOperation
    account: int
    peer: int
    drawer: int
    cents: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Holdings:
    """The balances of an account in cents, as read before an amalgamate."""

    savings: int
    checking: int

    @property
    def total(self) -> int:
        return self.savings + self.checking


@dataclass(frozen=True, slots=True, kw_only=True)
class Leg:
    """One branch: its participant, its arguments, and the amount it adds to its database."""

    participant: str
    arguments: Mapping[str, Any]
    cents: int


def choose(random: Random, *, accounts: int) -> TransactionChoice:
    """Draw the next transaction over the accounts 1..`accounts` (at least two)."""
    operation = random.choices(tuple(WEIGHTS), weights=tuple(WEIGHTS.values()))[0]
    account = random.randint(1, accounts)
    cents = _draw_cents(random, operation)
    return TransactionChoice(
        operation=operation,
        account=account,
        peer=_peer(random, account, accounts),
        drawer=random.randint(1, DRAWERS),
        cents=cents,
    )


def legs(choice: TransactionChoice, holdings: Holdings | None = None) -> tuple[Leg, ...]:
    """Return the branches of `choice`. An amalgamate needs the account's current `holdings`.

    Amalgamating an empty or overdrawn account gives a single branch, which votes no.
    """
    account, peer, cents = choice.account, choice.peer, choice.cents
    match choice.operation:
        case BankOperation.BALANCE:
            return (_on_account("balance", account, 0), _on_account("balance", peer, 0))
        case BankOperation.DEPOSIT_CHECKING:
            return (_on_account("deposit", account, cents), _cash(choice, -cents))
        case BankOperation.TRANSACT_SAVINGS:
            return (_on_account("transact_savings", account, cents), _cash(choice, -cents))
        case BankOperation.WRITE_CHECK:
            return (_on_account("write_check", account, -cents), _cash(choice, cents))
        case BankOperation.SEND_PAYMENT:
            return (_on_account("withdraw", account, -cents), _on_account("deposit", peer, cents))
        case BankOperation.AMALGAMATE:
            if holdings is None:
                raise ValueError("an amalgamate needs the holdings of its account")
            return _amalgamate(account, peer, holdings)


def _draw_cents(random: Random, operation: BankOperation) -> int:
    if operation is BankOperation.TRANSACT_SAVINGS:
        withdraws = random.random() < WITHDRAWALS
        return -random.randint(1, PAYMENT_MAX) if withdraws else random.randint(1, DEPOSIT_MAX)
    return random.randint(
        1, DEPOSIT_MAX if operation is BankOperation.DEPOSIT_CHECKING else PAYMENT_MAX
    )


def _amalgamate(account: int, peer: int, holdings: Holdings) -> tuple[Leg, ...]:
    emptied = Leg(
        participant=f"bank.{database_of(account).letter}.close_out",
        arguments={
            "account": account,
            "savings": holdings.savings,
            "checking": holdings.checking,
        },
        cents=-max(holdings.total, 0),
    )
    if holdings.total <= 0:
        return (emptied,)
    return (emptied, _on_account("deposit", peer, holdings.total))


def _on_account(action: str, account: int, cents: int) -> Leg:
    arguments = {"account": account}
    if action == "transact_savings":
        arguments["cents"] = cents
    elif cents != 0:
        arguments["cents"] = abs(cents)
    return Leg(
        participant=f"bank.{database_of(account).letter}.{action}", arguments=arguments, cents=cents
    )


def _cash(choice: TransactionChoice, cents: int) -> Leg:
    letter = other_database(database_of(choice.account)).letter
    return Leg(
        participant=f"bank.{letter}.cash",
        arguments={"drawer": choice.drawer, "cents": cents},
        cents=cents,
    )


def _peer(random: Random, account: int, accounts: int) -> int:
    """Pick an account of the other parity, which is therefore in the other database."""
    if account % 2 == 0:
        return 1 + 2 * random.randrange((accounts + 1) // 2)
    return 2 + 2 * random.randrange(accounts // 2)
