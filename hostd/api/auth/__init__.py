"""Who asks, and what they may do: users, browser sessions, and code in containers."""
