"""Asks a small lab for the results of a job with one run."""

from tests.cluster.lab import wait_for


def run_of(lab, job):
    return lab.api("GET", f"/jobs/{job}/results?curves=9")["items"][0]


def when_read(lab, job):
    wait_for("the reading's end", lambda: not run_of(lab, job)["is_being_read"])
    return run_of(lab, job)
