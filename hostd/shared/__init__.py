"""The rules and formats that clients, containers and daemons must all apply in the same way.

Laptops and containers have this package, so it needs only the standard library of Python 3.9.
"""
