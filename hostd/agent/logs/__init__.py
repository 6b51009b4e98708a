"""The logs of attempts between hosts: their copies, and the way of readers to them."""
