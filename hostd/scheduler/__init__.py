"""Who gets which part of which host, and when. See DESIGN.md."""
