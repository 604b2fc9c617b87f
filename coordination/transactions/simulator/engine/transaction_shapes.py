"""The layout of a simulated transaction: which kinds of branch it has, and in which order."""

from dataclasses import dataclass

from coordination.transactions.core.types import Form, Mode


@dataclass(frozen=True, slots=True)
class BranchKind:
    """How a branch takes part in a simulated transaction.

    `mode` is its mechanism, such as XA or TCC. `form` is its role in the commit protocol, such as
    one-phase commit. `after` lists the sequence numbers of the branches that must run before it.
    """

    mode: Mode
    form: Form = Form.PREPARE
    after: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class TransactionShape:
    """A transaction's branches, and whether they all run in the caller's process.

    With `peers`, some branches belong to another project, which cannot reach the coordinator's
    database.
    """

    kinds: tuple[BranchKind, ...]
    inline: bool = False
    peers: bool = False
