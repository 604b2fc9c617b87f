"""Runs a piece of user code in each place where a project's transactions commit.

Write the code as a `programs.Program`, import the fixtures of `fixtures`, and call
`contexts.run(name, program)` with a name from `catalog.CONTEXTS`.
"""
