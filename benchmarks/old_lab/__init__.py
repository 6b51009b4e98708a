"""A lab after years of use, and what its commands cost."""
