"""The program around a build step that has pins (``hostd/sdk/images/DESIGN.md``).

It runs on the image's Python, from 3.8 on, and uses only the standard library.
"""
