"""The ways into a running container of any kind: commands, terminals and files."""
