"""The one way from a failed or interrupted save to a saved file. See ``DESIGN.md``."""
