"""What the leader does, without HTTP. See DESIGN.md."""
