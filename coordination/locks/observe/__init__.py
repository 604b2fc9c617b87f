"""Turns lock events into read models, audits mutual exclusion and prunes old history."""
