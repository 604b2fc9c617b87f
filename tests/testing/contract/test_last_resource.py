"""A last resource passes the checks of the participant contract that apply to it."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from coordination.testing import participant_contract
from tests.support.databases import ALIASES
from tests.support.observing.till import till
from tests.support.transactions.branch_modes import LITE
from tests.support.transactions.ledger import amount

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture(autouse=True)
def _till(transactional_db: None, tmp_path: Path) -> Iterator[None]:
    with till(tmp_path):
        yield


moves = participant_contract(
    "test.till.move",
    args=lambda: {"cents": 5},
    observe=lambda: amount(LITE),
    refused_args=lambda: {"cents": 5, "refuse": True},
)
