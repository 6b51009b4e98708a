"""The commands of ``hostctl cloud``."""
