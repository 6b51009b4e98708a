"""Checks the blobs of images before the kernel reads them (see ../DESIGN.md)."""
