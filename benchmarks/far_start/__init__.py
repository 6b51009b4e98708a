"""Starts and reads on machines beyond a long link, beside pulling the image over that link."""
