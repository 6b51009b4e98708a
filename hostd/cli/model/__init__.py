"""The commands of ``hostctl model``."""
