"""Finds the problems that the facts about health show. Does no I/O."""
