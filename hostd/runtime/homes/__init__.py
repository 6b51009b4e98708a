"""Measures the homes of workspaces, and keeps them from filling their host's disk."""
