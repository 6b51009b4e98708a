"""The output of containers, from their pipes to the log files of this host."""
