"""The order in which the written databases of a block commit. `core.deciding` has the rule."""

from coordination.transactions.block.databases import BlockDatabase
from coordination.transactions.block.refusals import Written
from coordination.transactions.core import deciding
from coordination.transactions.core.deciding import CommitMember


def plan(written: Written) -> dict[BlockDatabase, CommitMember]:
    """Return the databases in their order, each with what a commit's record says about it."""
    by_alias = {database.alias: database for database in written}
    members = [
        CommitMember(
            alias=database.alias,
            identity=status.identity,
            has_messages=database.has_messages,
            stage=database.stage,
        )
        for database, status in written.items()
    ]
    unable = [database.alias for database, status in written.items() if not status.can_prepare]
    ordered = deciding.in_commit_order(members, unable=unable)
    if not unable:
        # Only a database that would otherwise prepare needs to be examined.
        reluctant = [each.alias for each in ordered[1:] if is_reluctant(by_alias[each.alias])]
        if reluctant and not is_reluctant(by_alias[ordered[0].alias]):
            ordered = deciding.in_commit_order(members, unable=unable, reluctant=reluctant)
    return {by_alias[member.alias]: member for member in ordered}


def is_reluctant(database: BlockDatabase) -> bool:
    """Return whether a database that may decide would rather not prepare, as it may refuse to."""
    inspector = database.inspector
    return not database.has_messages and (inspector.is_sole_writer or inspector.is_reluctant())
