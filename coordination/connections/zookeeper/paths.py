"""Encodes arbitrary text as ZooKeeper node names, and back."""

from urllib.parse import quote, unquote


def quote_node_name(text: str) -> str:
    """Encode text as a node name. Dots are escaped because ZooKeeper rejects "." and ".."."""
    return quote(text, safe=":@+,=").replace(".", "%2E")


def unquote_node_name(name: str) -> str:
    """Decode a node name back to the original text."""
    return unquote(name)
