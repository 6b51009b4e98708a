"""Saves what containers write: one reader of changes for jobs, volumes and homes (DESIGN.md)."""
