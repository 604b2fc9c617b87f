"""Names that Concord reserves: the store alias "paxos", and a prefix of register names.

A register is a named value that can be written only once.
"""

from coordination.exceptions import InvalidName
from coordination.kernel.names import validate_name_keeping_type

PAXOS = "paxos"
"""The `using` argument that stores a register in the Paxos quorum instead of a single store."""
VIEW_PREFIX = "concord:view:"
"""The name prefix of the registers that store each version of the quorum's membership."""


def check_not_reserved(name: object) -> str:
    """Return the text of a register's name. Raises InvalidName if it is invalid or reserved."""
    text = validate_name_keeping_type(name, what="a register's name")
    if text.startswith(VIEW_PREFIX):
        raise InvalidName(
            f"Register names that start with {VIEW_PREFIX!r} are reserved for Concord. Choose "
            "another name."
        )
    return text
