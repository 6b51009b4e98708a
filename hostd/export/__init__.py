"""``hostd export``: plain files from a backup or a stopped host's data, without a daemon."""
