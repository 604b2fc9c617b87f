"""Find a deadlock between blocks that no single PostgreSQL server can see."""

from collections.abc import Collection, Mapping


def is_victim(own: str, blockers: Mapping[str, Collection[str]], links: Mapping[str, str]) -> bool:
    """Return whether the waiting session `own` must give up to break a deadlock.

    Of the blocks in a cycle, the one whose waiting session has the highest id gives up.

    Args:
        own: the id of this block's waiting session.
        blockers: for each session that waits for a lock, the sessions that block it.
        links: for each idle session of a waiting block, the block's waiting session.
    """
    visited: set[str] = set()
    pending = list(blockers.get(own, ()))
    while pending:
        session = pending.pop()
        if session in visited:
            continue
        visited.add(session)
        if session in blockers:
            pending += blockers[session]
        elif links.get(session) == own:
            return True
        elif session in links and links[session] < own:
            pending.append(links[session])
    return False
