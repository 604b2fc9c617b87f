"""List the in-doubt branches, or commit, abort, retry or explain a transaction."""

import json
import sys
from argparse import ArgumentParser
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import Any

from django.core.management.base import CommandError

from coordination.admin_base.reasons import require_reason
from coordination.audit.actions import Action
from coordination.audit.api import record_refusal, system_user
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db.connecting import one_line
from coordination.exceptions import InvalidArgument
from coordination.management.command_origin import command_origin
from coordination.transactions import operations
from coordination.transactions.core.types import Outcome
from coordination.transactions.deciding import lookup
from coordination.transactions.diagnostics import stuck_transactions
from coordination.transactions.recovery import manual_steps, open_holds, orphans
from coordination.transactions.stores.backends import store

NO_ROW = "no transaction row: --orphan finishes such branches as their sibling branches finished"


def add_arguments(parser: ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument(
        "gid", nargs="?", help="Id of the transaction. Omit it to list all in-doubt branches."
    )
    actions = parser.add_mutually_exclusive_group()
    actions.add_argument(
        "--commit",
        dest="outcome",
        action="store_const",
        const=Outcome.COMMITTED,
        help="Commit the transaction, unless it is already decided. An external pivot without a "
        "result then counts as done.",
    )
    actions.add_argument(
        "--abort",
        dest="outcome",
        action="store_const",
        const=Outcome.ABORTED,
        help="Abort the transaction, unless it is already decided.",
    )
    actions.add_argument(
        "--retry", action="store_true", help="Resend the transaction's messages now."
    )
    actions.add_argument(
        "--retry-all",
        action="store_true",
        help="Retry all waiting transactions now, for example after an outage.",
    )
    actions.add_argument(
        "--acknowledge",
        action="store_true",
        help="Confirm that you have repaired the transaction's heuristic outcome.",
    )
    actions.add_argument(
        "--done-by-hand",
        type=int,
        metavar="BRANCH",
        help="Stop retrying the compensation, confirm or cancel of this branch number, because "
        "you do its work yourself.",
    )
    actions.add_argument(
        "--explain",
        action="store_true",
        help="Show the transaction's outcome, and what it is waiting for. Changes nothing.",
    )
    parser.add_argument(
        "--orphan",
        action="store_true",
        help="Finish the branches of a transaction whose row or deciding database was lost. "
        "Without a gid, finish all such transactions, each with the outcome of its already "
        "finished branches.",
    )
    parser.add_argument(
        "--reason", default="", help="Reason to record in the history (at least ten characters)."
    )
    parser.add_argument("--json", action="store_true", help="Print one JSON document.")


def handle(options: Mapping[str, Any]) -> None:
    """Run the requested action and print its result. Raises CommandError or CoordinationError."""
    with command_origin():
        result = _run_action(options)
    sys.stdout.write(json.dumps(result, indent=2) if options["json"] else _as_text(result))
    sys.stdout.write("\n")


def _run_action(options: Mapping[str, Any]) -> dict[str, Any]:
    gid, actor = options["gid"], system_user()
    if options["retry_all"]:
        count = operations.retry_all_now(
            actor=actor, reason=_reason(options, Action.RETRY_ALL_TRANSACTIONS)
        )
        return {"retried": count}
    has_action = (
        options["outcome"] or options["retry"] or options["explain"] or options["acknowledge"]
    )
    if gid is None and (has_action or options["done_by_hand"] is not None):
        raise CommandError(
            "The requested action needs a transaction. Pass its id (gid) as an argument."
        )
    if gid is None and options["orphan"]:
        resolved = operations.resolve_orphans(
            actor=actor, reason=_reason(options, Action.RESOLVE_ORPHAN)
        )
        return {"orphans": [asdict(each) for each in resolved]}
    if gid is None:
        return _listing()
    return _act_on(gid, actor, options)


def _listing() -> dict[str, Any]:
    of_blocks = [
        {
            "branch": part.prepared_as,
            "gid": commit.gid,
            "database": part.alias,
            "prepared_s": round(commit.age_ms / 1000, 1),
            "outcome": commit.outcome,
            "row": not commit.lost,
            "waits_for": [other.alias for other in commit.in_the_way],
        }
        for commit in lookup.unfinished()
        for part in commit.prepared
    ]
    try:
        held, unreachable = open_holds.list_holds()
        unseen = [*map(list, unreachable)]
        return {"in_doubt": in_doubt() + of_blocks, "held": holds(held), "unseen": unseen}
    except DATABASE_ERRORS as error:
        if not of_blocks:
            raise
        # An outage is the usual reason why those branches are still prepared.
        return {"in_doubt": of_blocks, "held": [], "unseen": [], "incomplete": one_line(error)}


def _act_on(gid: str, actor: str, options: Mapping[str, Any]) -> dict[str, Any]:
    if (branch := options["done_by_hand"]) is not None:
        operations.mark_done_by_hand(
            gid, branch=branch, actor=actor, reason=_reason(options, Action.MARK_DONE_BY_HAND)
        )
        return {"gid": gid, "done_by_hand": branch}
    if options["retry"]:
        count = operations.retry_now(
            [gid], actor=actor, reason=_reason(options, Action.RETRY_TRANSACTION)
        )
        return {"gid": gid, "retried": count}
    if options["explain"]:
        progress, explanation = stuck_transactions.diagnose(gid)
        candidates = [] if progress.is_plain_block else manual_steps.candidates(gid)
        steps = {each.seq: each.participant for each in candidates}
        return {
            "gid": gid,
            "outcome": progress.outcome,
            "waits": explanation.sentence,
            "holds_up": [r.sentence for r in explanation.radius],
        } | ({"can_be_done_by_hand": steps} if steps else {})
    if options["acknowledge"]:
        count = operations.acknowledge(
            gid, actor=actor, reason=_reason(options, Action.ACKNOWLEDGE_TRANSACTION)
        )
        return {"gid": gid, "acknowledged": count}
    if options["outcome"] is None:
        choices = "--commit, --abort, --retry, --done-by-hand, --acknowledge or --explain"
        raise CommandError(f"Specify an action for the transaction: {choices}.")
    if options["orphan"]:
        finished = operations.resolve_orphan(
            gid,
            outcome=options["outcome"],
            actor=actor,
            reason=_reason(options, Action.RESOLVE_ORPHAN),
        )
        return {"gid": gid, "outcome": options["outcome"], "ended": finished}
    resolution = operations.resolve(
        gid,
        outcome=options["outcome"],
        actor=actor,
        reason=_reason(options, Action.RESOLVE_TRANSACTION),
    )
    return {"gid": gid, "outcome": resolution.outcome, "changed": resolution.changed}


def _reason(options: Mapping[str, Any], action: Action) -> str:
    """Return the value of `--reason`. Raises CommandError if it is missing or too short."""
    reason: str = options["reason"]
    try:
        require_reason(reason)
    except InvalidArgument as error:
        record_refusal(
            action,
            object="transaction",
            name=options["gid"],
            actor=system_user(),
            reason=reason,
            cause=error,
        )
        raise CommandError(f"This action needs --reason '...': {error}") from error
    return reason


def in_doubt() -> list[dict[str, Any]]:
    """Return a dict for each branch of this service that is prepared but not yet finished.

    Each dict includes the transaction's outcome, which is None if the transaction is undecided or
    has no row in the coordinator's database.
    """
    branches = orphans.all_prepared()
    rows = {one.gid: one for one in store().snapshots({each.gid for each in branches})}
    return [
        {
            "branch": each.branch_gid,
            "gid": each.gid,
            "database": each.using,
            "prepared_s": round(each.age_s, 1),
            "outcome": rows[each.gid].outcome if each.gid in rows else None,
            "row": each.gid in rows,
        }
        for each in branches
    ]


def holds(held: Sequence[open_holds.OpenHold]) -> list[dict[str, Any]]:
    """Describe the counter and queue capacity that this service's transactions have reserved.

    Return one dict per reservation, which includes its transaction's outcome.
    """
    rows = {one.gid: one for one in store().snapshots({each.gid for each in held})}
    return [
        {
            "branch": each.branch,
            "gid": each.gid,
            "kind": each.kind,
            "name": each.name,
            "store": each.store,
            "amount": each.amount,
            "outcome": rows[each.gid].outcome if each.gid in rows else None,
            "row": each.gid in rows,
        }
        for each in held
    ]


def _as_text(result: dict[str, Any]) -> str:
    if "orphans" in result:
        lines = [
            f"{each['gid']}  {each['outcome'] or 'not changed'}  {each['ended']} branches "
            f"finished  {each['because']}"
            for each in result["orphans"]
        ]
        return "\n".join(lines) or "No orphaned branches were found."
    if "waits" in result:
        result = result | {"outcome": result["outcome"] or "not known yet"}
    if "in_doubt" not in result:
        return "\n".join(f"{key}: {value}" for key, value in result.items())
    lines = [
        f"{each['branch']}  in {each['database']}  prepared {each['prepared_s']:g} s ago  "
        + _outcome_text(each)
        for each in result["in_doubt"]
    ]
    lines += [
        f"{each['branch']}  holds {each['amount']} of {each['kind']} {each['name']} on "
        f"{each['store']}  {_outcome_text(each)}"
        for each in result["held"]
    ]
    lines += [f"store {alias} is unreachable: {reason}" for alias, reason in result["unseen"]]
    if "incomplete" in result:
        lines.append(f"Other branches could not be listed: {result['incomplete']}")
    return "\n".join(lines) or "No branches are in doubt."


def _outcome_text(each: Mapping[str, Any]) -> str:
    if aliases := each.get("waits_for"):
        return f"{each['outcome'] or 'outcome unknown'}, waits for database {', '.join(aliases)}"
    return str(each["outcome"] or ("undecided" if each["row"] else NO_ROW))
