"""Who may do what: users and their tokens, and the grants of guests."""
