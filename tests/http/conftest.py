"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.http.peer_projects import ours
from tests.support.security.key_rotation import use_keys
from tests.support.transactions.spans import traced

__all__ = ["ours", "traced", "use_keys"]
