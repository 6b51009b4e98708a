"""Our own code beside the libraries that could replace it; docs/internals/adr/0006-libraries.md decides by it.

``python -m benchmarks.libraries [NAME ...]`` needs ``pip install jsonschema pyroute2 wsproto``
and root for ``netlink``. Times are processor time, and each ratio is the library's over ours.
"""
