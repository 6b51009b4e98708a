"""State that limits access: ties to workspaces, reused user names, and who may name content."""
