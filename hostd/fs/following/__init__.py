"""Brings what others have committed into an overlay that stays mounted (../VOLUMES.md)."""
