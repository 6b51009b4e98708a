"""A host's former name holds until another host takes it."""

import asyncio

from hostd.store.hosts import Hosts, RecordHost
from tests.fakes.job_lab import JobLab


def former_names_after(*names):
    lab = JobLab()
    for host, name in names:
        lab.apply(RecordHost(at_us=1, id=host, name=name, member=host))
    return {each.id: each.former_names for each in asyncio.run(Hosts(lab).all())}


def test_a_former_name_goes_to_the_host_that_takes_it():
    names = ("ho-a", "one"), ("ho-a", "two"), ("ho-a", "three"), ("ho-b", "one")
    assert former_names_after(*names) == {"ho-a": ("two",), "ho-b": ()}
