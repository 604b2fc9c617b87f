"""What health, the admin, the dashboard and `concord celery-tasks` read of the rows.

Every query reads a limited range of one index, so neither old rows nor a backlog slow it.
"""
