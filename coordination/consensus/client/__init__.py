"""The objects that callers hold: a single register and a group of registers."""
