"""The commit protocols, such as two-phase commit and sagas, as modules without I/O.

Each module defines `decision` (the outcome to propose), `to_prepare` (the branches to prepare now)
and `to_finish` (the branches to commit or roll back now).
"""
