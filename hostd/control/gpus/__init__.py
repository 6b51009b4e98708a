"""The cluster's GPUs: their names, holders, failures and idle time."""
