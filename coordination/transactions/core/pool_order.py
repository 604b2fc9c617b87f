"""Chooses the pooled connections that a block takes ahead of their use."""

from collections.abc import Collection, Sequence

TRIAL_USES = 100
"""How many blocks from one place in the code are observed before their record is trusted."""


def to_take_first(
    earlier: Sequence[str], *, named: Collection[str], returned_to: Collection[str], uses: int
) -> list[str]:
    """Return the databases whose connections a block takes before that of the one that it uses.

    Taking all earlier ones would cost a site with many databases too much. While nothing is known,
    the first stands for them: blocks that all hold its pool cannot fill two others of that size.

    Args:
        earlier: the databases before the used one, in the order that all blocks share.
        named: those that an `atomic()` of the block names.
        returned_to: those that blocks from the same place in the code have used after later ones.
        uses: the number of those blocks.
    """
    wanted = {*named, *returned_to, *(earlier[:1] if uses <= TRIAL_USES else ())}
    return [alias for alias in earlier if alias in wanted]
