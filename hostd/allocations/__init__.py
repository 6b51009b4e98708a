"""The leader's side of lasting work: its attempts, their logs, and lost hosts. See DESIGN.md."""
