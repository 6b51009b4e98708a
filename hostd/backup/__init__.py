"""Full backups: the state, all content and the cluster's keys, in a directory or a bucket."""
