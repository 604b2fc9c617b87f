"""Set-up for the testing guide."""

from tests.support.docs.django_tasks import use_backport_if_needed

use_backport_if_needed()
