"""The part of each host that runs what the leader has placed there. See DESIGN.md."""
