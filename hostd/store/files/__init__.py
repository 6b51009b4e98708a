"""What the state knows about the files of volumes, besides their versions."""
