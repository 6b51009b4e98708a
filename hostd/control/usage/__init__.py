"""What work holds and uses: accounting, metrics and fair shares."""
