"""What a host does for a rank of a gang: common saves, and warnings about its peers."""
