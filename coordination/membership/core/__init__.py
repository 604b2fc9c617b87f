"""Pure membership logic: value types and the assignment of slots to members."""
