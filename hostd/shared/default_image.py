"""What clients and hosts both know about the default image."""

DEBIAN_PYTHON = "3.11"
"""The Python of Debian 12. People's jobs and functions run on it, whichever one the daemon has."""
