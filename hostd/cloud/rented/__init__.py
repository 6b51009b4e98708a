"""Rented and borrowed machines: guests that belong to no pool, and are reached through SSH."""
