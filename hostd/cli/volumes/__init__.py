"""Subcommands of ``hostctl volume`` that have a module of their own."""
