"""Tells from what a job prints how far it is, and when it will end."""
