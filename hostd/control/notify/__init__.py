"""Notifications and callbacks, delivered by mail or webhook."""
