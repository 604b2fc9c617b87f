"""Code for operators' manual actions, shared by the admin, the dashboard and the commands.

Each action records an actor and a reason, and reports its result to the operator.
"""
