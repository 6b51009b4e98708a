"""The only package that knows what earlier releases have stored. See DESIGN.md."""

from hostd.migrations.directory import migrate_directory
from hostd.migrations.state import migrate_state

__all__ = ["migrate_directory", "migrate_state"]
