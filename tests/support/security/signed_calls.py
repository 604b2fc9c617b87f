"""Signing settings for tests, and the function that the manual gives to callers without Concord."""

from pathlib import Path

from tests.support.docs.blocks import parse_page

OWN, BILLING, OPS = "own-" * 8, "bill" * 8, "ops-" * 8
SECRETS = {"bank": OWN, "billing": BILLING, "ops": OPS}
SIGNING = {
    "KEYS": {"k1": OWN},
    "CALLERS": {
        "billing": {
            "KEYS": {"k1": BILLING},
            "TASKS": ["coordination.*", "billing.*"],
            "NAMES": ["billing:*", "bank.a.*", "concord.*"],
        },
        "ops": {
            "KEYS": {"k1": OPS},
            "TASKS": ["coordination.lock.force_release", "coordination.transaction.cancel"],
            "NAMES": ["billing:lock*"],
            "ACTIONS": ["force_release_lock", "resolve_transaction"],
        },
    },
}
ENCRYPTION = {"KEYS": {"e1": "A" * 43}}

_PAGE = parse_page((Path(__file__).resolve().parents[3] / "docs/security/signing.md").read_text())
_documented = {}
exec(next(each.source for each in _PAGE.blocks if "def sign(" in each.source), _documented)  # noqa: S102
documented_sign = _documented["sign"]


def sign(task, arguments, caller="billing", **changes):
    """Return the options of `send_task`, from the manual's function."""
    key = {"caller": caller, "node": "bank", "key_id": "k1", "secret": SECRETS.get(caller)}
    return documented_sign(f"coordination.{task}", arguments, **key | changes)
