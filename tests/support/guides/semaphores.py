"""Stand-ins for the guide to semaphores, elections and barriers."""

from coordination import election

leaders = []


def fetch_new_entries():
    """Record the current leader, and end the page's loop."""
    from shop.tasks import stop

    leaders.append(election("feed-poller").leader().holders[0].owner)
    stop.set()
