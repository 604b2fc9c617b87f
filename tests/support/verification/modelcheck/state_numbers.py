"""Encode branches and the shared part of a state as integers, so that states compare quickly."""

from tests.support.verification.modelcheck.world import Branch, Caller, State

Packed = tuple[int, ...]
"""A state as integers: the number of its shared part (`Head`), then the number of each branch."""
Head = tuple[str, str, tuple[str, ...], str, Caller | None]


class Numbering:
    """Assigns numbers in order of first appearance. With `ordered`, equal branches are not
    interchangeable.
    """

    def __init__(self, *, ordered: bool = False) -> None:
        self._ordered = ordered
        self.branches: list[Branch] = []
        self.heads: list[Head] = []
        self._branch_numbers: dict[Branch, int] = {}
        self._head_numbers: dict[Head, int] = {}
        self._bare_numbers: dict[int, int] = {}
        self._ranks: list[tuple[str, int]] = []

    def branch(self, branch: Branch) -> int:
        number = self._branch_numbers.setdefault(branch, len(self.branches))
        if number == len(self.branches):
            self.branches.append(branch)
            self._ranks.append((str(branch.kind), number))
        return number

    def head(self, head: Head) -> int:
        number = self._head_numbers.setdefault(head, len(self.heads))
        if number == len(self.heads):
            self.heads.append(head)
        return number

    def packed(self, state: State) -> Packed:
        """Encode a state so that states that differ only in the order of equal branches are
        equal.
        """
        head = self.head(state[:5])
        return self.sorted(head, [self.branch(branch) for branch in state.branches])

    def sorted(self, head: int, branches: list[int]) -> Packed:
        """Pack numbered branches. Keep their order while a caller iterates over them."""
        if self.heads[head][4] is None and not self._ordered:
            branches.sort(key=self._ranks.__getitem__)
        return (head, *branches)

    def apart(self, state: State) -> list[Packed]:
        """Split a state into one encoded state for each branch."""
        head = self.head(state[:5])
        return [(head, self.branch(branch)) for branch in state.branches]

    def bare(self, packed: Packed) -> Packed:
        """Return the state without messages, proposals or the reported outcome."""
        outcome, _, _, then, caller = self.heads[packed[0]]
        head = self.head((outcome, "", (), then, caller))
        return self.sorted(head, [self._bare(number) for number in packed[1:]])

    def _bare(self, number: int) -> int:
        if number not in self._bare_numbers:
            self._bare_numbers[number] = self.branch(self.branches[number]._replace(sent=""))
        return self._bare_numbers[number]

    def state(self, packed: Packed) -> State:
        branches = tuple([self.branches[number] for number in packed[1:]])
        return State(*self.heads[packed[0]], branches)
