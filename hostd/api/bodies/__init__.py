"""Checks that apply to the body of every request, derived from the type of its record."""
