"""Finds and describes the problems that the facts about health show. Does no I/O.

Each `*_problems` module holds the rules, severities, texts and links of its causes, and lists them
in its `RULES`. To add a cause, give it a code in `Cause` and define it in the module of its topic.
"""
