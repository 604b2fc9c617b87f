"""Transactions as bare rows without participants, for testing the SQL functions."""

import itertools
from collections.abc import Sequence
from dataclasses import replace

from coordination.transactions.core.state_machines import ModelBranch
from coordination.transactions.core.types import Form, Mode, NewBranch, NewTransaction, Protocol
from coordination.transactions.stores.postgresql.store import CoordinatorStore
from coordination.transactions.stores.tables import Transaction

BY = "a test"
_numbers = itertools.count(1)


def store() -> CoordinatorStore:
    return CoordinatorStore("default", resend_after_ms=2_000)


def new_gid() -> str:
    return f"rows-{next(_numbers):08x}-{0:016x}"


def new(
    gid: str,
    forms: Sequence[Form] = (Form.PREPARE,),
    *,
    digest: str = "d",
    deadline_ms: int = 60_000,
) -> NewTransaction:
    """Build a transaction whose branches have the given forms."""
    return NewTransaction(
        gid=gid,
        name="rows",
        protocol=Protocol.TWO_PHASE,
        node="rows",
        key=None,
        digest=digest,
        deadline_ms=deadline_ms,
        resend_after_ms=2_000,
        mailbox="",
        then_signature=None,
        branches=tuple(
            NewBranch(
                seq=seq,
                participant=f"test.rows.{seq}",
                node="rows",
                using="bank_a",
                mode=Mode.XA,
                form=form,
                inline=True,
                args={},
            )
            for seq, form in enumerate(forms, start=1)
        ),
        by=BY,
    )


def begun(*forms: Form) -> str:
    """Begin a transaction and return its gid."""
    gid = new_gid()
    store().begin(new(gid, forms or (Form.PREPARE,)))
    return gid


def begun_as(branches: Sequence[ModelBranch], *, protocol: Protocol) -> str:
    """Begin a transaction that matches a row of the reference model, and return its gid."""
    gid = new_gid()
    plain = new(gid, [branch.form for branch in branches])
    ranked = tuple(
        replace(new_branch, mode=branch.mode, after=branch.after)
        for new_branch, branch in zip(plain.branches, branches, strict=True)
    )
    store().begin(replace(plain, protocol=protocol, branches=ranked))
    return gid


def row(gid: str) -> Transaction:
    return Transaction.objects.get(gid=gid)
