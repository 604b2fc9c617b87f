"""Group membership logic without I/O: value types, and the assignment of hash slots to members."""
