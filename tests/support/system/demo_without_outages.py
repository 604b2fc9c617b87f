"""Runs a management command with the demo's scenes, but without the outage that one stages."""

import django
from django.core.management import execute_from_command_line

if __name__ == "__main__":
    django.setup()
    from examples.bank.demo import scenes

    scenes.CARD_NETWORK_OUTAGE_S = 0
    execute_from_command_line()
