"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.consensus.fixtures import _quorum_servers, elect, servers_of_quorum

__all__ = ["_quorum_servers", "elect", "servers_of_quorum"]
