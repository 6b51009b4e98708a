"""The steps of install.sh that are written in Python, and the lock files that they follow.

They run before anything is installed, so they use only the standard library of Python 3.9. They
are part of the wheel, so that a host can install the next one in the same way.
"""
