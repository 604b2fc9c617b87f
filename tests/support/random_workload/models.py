from django.db import models


class Fact(models.Model):  # noqa: DJ008
    """Commits or rolls back with the call that it describes."""

    kind = models.TextField()
    name = models.TextField()
