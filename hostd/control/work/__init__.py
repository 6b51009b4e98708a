"""Jobs, sandboxes and shells as users submit, inspect and end them."""
