"""The parts of the fetcher (``hostd/fs/fetch.py``). DESIGN.md explains how they work together."""
