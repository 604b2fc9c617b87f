"""Lets the observer's loops rest while nothing changes, and hurry while a viewer is connected."""
