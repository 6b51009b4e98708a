"""The state of cloud pools, their instances and their costs."""
