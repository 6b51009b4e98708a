"""The way back from an upgrade: a copy of the older state, and the content that it refers to."""
