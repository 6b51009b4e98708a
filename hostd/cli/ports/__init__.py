"""Forwards ports between a laptop and the lab."""
