"""Keeps the content of a lab on its owners: the layout, new copies, counting and repair."""
