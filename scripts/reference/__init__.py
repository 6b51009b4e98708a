"""Generates the lists in ``docs/reference/`` from the code; ``make reference`` writes them.

A page keeps its prose. Each list stands between ``<!-- generated: NAME -->`` and ``<!-- end -->``.
The lists are committed, so that a clone, the wheel and the built-in manual have the same pages.
"""
