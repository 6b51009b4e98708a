"""How a client describes, submits, changes and fetches a job."""
