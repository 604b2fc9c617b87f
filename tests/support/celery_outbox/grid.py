"""A site on which the cells of the outbox's grids run one after another."""

from collections import Counter
from itertools import count

from tests.support.waiting import pass_time

QUEUE = "celery"
KINDS = ("plain", "late", "once")
#: How the first message's row ends, by what the task does after its work.
ENDINGS = {"return": "succeeded", "retry": "retried", "replacement": "ignored"}
_ON_THEIR_WAY = {"saved", "sent", "running"}
# A vanished message waits for its second check, or its killed worker would not be late yet.
_HURRY = """
UPDATE concord_celery_message SET due_us = due_us - 10000000
WHERE task_id = %s AND state = ANY (%s) AND NOT (state = 'sent' AND is_suspect)"""


class GridSite:
    """A caller, a sweeper and a prefork worker with one child. Dead ones are started again."""

    def __init__(self, site, **settings):
        self.site = site
        self._numbers = count()
        self._starters = {
            "caller": lambda: site.caller(**settings),
            "sweeper": lambda: site.sweeper(**settings),
            "worker": lambda: site.worker(QUEUE, **settings),
        }
        site.call.kill()
        self.processes = {role: start() for role, start in self._starters.items()}
        self.revive()

    def revive(self, *roles):
        for role, process in self.processes.items():
            if role in (roles or self.processes) and process.popen.poll() is not None:
                process.kill()
                self.processes[role] = self._starters[role]()
        self.site.call = self.processes["caller"]

    def new_key(self):
        """Wait until the worker has a child and is known to the sweeper. Return a task's key."""
        self.revive()
        self.site.wait(self.processes["worker"].ready().children)
        self.site.wait(lambda: self.site.sql("SELECT 1 FROM concord_celery_worker"))
        return f"cell{next(self._numbers)}"

    def states(self, key):
        """Return the states of a task's messages, oldest first."""
        sql = "SELECT state FROM concord_celery_message WHERE task_id = %s ORDER BY created_us"
        return [state for (state,) in self.site.sql(sql, key)]

    def hurry(self, key, *states):
        """End the leases of the task's messages in these states, as if ten seconds had passed."""
        self.site.sql(_HURRY, key, list(states))

    def settled(self, key, *, abandoned_run=False):
        """Wait until no message of the task is on its way, and return their states.

        A run is hurried only while it is the abandoned one, or a live run would seem lost.
        """

        def has_settled():
            if not _ON_THEIR_WAY.intersection(self.states(key)):
                return True
            self.hurry(key, "saved", "sent")
            if abandoned_run:
                first = "AND starts = 1 AND retries = 0 AND created_us = (SELECT min(created_us) "
                first += "FROM concord_celery_message WHERE task_id = %s)"
                self.site.sql(f"{_HURRY} {first}", key, ["running"], key)
            pass_time(0.1)
            return False

        self.site.wait(has_settled, QUEUE)
        return self.states(key)

    def work(self, key):
        """Return the starts and the effects of both stages of a task, and its errback's starts."""
        site, stages = self.site, ("first", "second")
        return +Counter(
            {f"{stage} starts": site.starts(f"{key} {stage}") for stage in stages}
            | {f"{stage} effects": site.effects(f"{key} {stage}") for stage in stages}
            | {"errbacks": site.starts(f"{key} errback")}
        )


def undisturbed(kind, then):
    """Return the states and the work of a task that no fault has touched."""
    follows = int(then != "return")
    work = {
        "first starts": 1,
        "first effects": int((kind, then) != ("once", "retry")),
        "second starts": follows,
        "second effects": follows,
    }
    return [ENDINGS[then]] + ["succeeded"] * follows, +Counter(work)
