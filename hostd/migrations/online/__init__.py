"""Migrations that need a running daemon. Only these may import today's code."""
