"""The versions of a volume: how they are patched, compared, counted and read."""
