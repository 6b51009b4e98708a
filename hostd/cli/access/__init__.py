"""The commands by which people are invited and sign in."""
