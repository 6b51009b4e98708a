"""``submit --warm``: a Python job is forked from a template that has run its leading imports."""
