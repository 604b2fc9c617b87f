"""The SmallBank transactions as ordinary Django code, which imports nothing from Concord.

Each uses both databases. They are all-or-nothing only because `ATOMIC_DATABASES` lists both.
"""

from django.db import transaction

from examples.bank.books import Books
from examples.bank.databases import database_of, other_database
from examples.bank.transaction_mix import BankOperation, TransactionChoice


@transaction.atomic
def send_payment(payer: int, payee: int, cents: int) -> None:
    """Move `cents` from one checking balance to another."""
    _books(payer).withdraw(payer, cents)
    _books(payee).deposit(payee, cents)


@transaction.atomic
def amalgamate(account: int, peer: int) -> None:
    """Move both balances of an account to the peer's checking."""
    row = _books(account).lock(account)
    _books(account).close_out(account, savings=row.savings, checking=row.checking)
    _books(peer).deposit(peer, row.savings + row.checking)


@transaction.atomic
def deposit_checking(account: int, drawer: int, cents: int) -> None:
    """Move `cents` from a cash drawer to checking."""
    _books(account).deposit(account, cents)
    _other_books(account).cash(drawer, -cents)


@transaction.atomic
def transact_savings(account: int, drawer: int, cents: int) -> None:
    """Move `cents`, of either sign, from a cash drawer to savings."""
    _books(account).transact_savings(account, cents)
    _other_books(account).cash(drawer, -cents)


@transaction.atomic
def write_check(account: int, drawer: int, cents: int) -> None:
    """Move `cents` from checking to a cash drawer."""
    _books(account).write_check(account, cents)
    _other_books(account).cash(drawer, cents)


@transaction.atomic
def balance(account: int, peer: int) -> None:
    """Read two accounts. This writes nothing, so the dashboard shows no commit."""
    _books(account).balance(account)
    _books(peer).balance(peer)


def run(choice: TransactionChoice) -> None:
    """Run one transaction of the mix, or raise DeclinedError."""
    match choice.operation:
        case BankOperation.SEND_PAYMENT:
            send_payment(choice.account, choice.peer, choice.cents)
        case BankOperation.AMALGAMATE:
            amalgamate(choice.account, choice.peer)
        case BankOperation.DEPOSIT_CHECKING:
            deposit_checking(choice.account, choice.drawer, choice.cents)
        case BankOperation.TRANSACT_SAVINGS:
            transact_savings(choice.account, choice.drawer, choice.cents)
        case BankOperation.WRITE_CHECK:
            write_check(choice.account, choice.drawer, choice.cents)
        case BankOperation.BALANCE:
            balance(choice.account, choice.peer)


def _books(account: int) -> Books:
    return Books(database_of(account))


def _other_books(account: int) -> Books:
    return Books(other_database(database_of(account)))
