"""What is downloaded or compiled once and used by later containers; see DESIGN.md."""
