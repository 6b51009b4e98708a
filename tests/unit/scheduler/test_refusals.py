"""A refusal for lack of capacity is data, from which each interface makes its own sentence."""

from __future__ import annotations

import json

from hostd.errors import NoCapacityError, from_problem, to_problem


def shortage(spelled: str, resource: str, requested: object, available: object) -> NoCapacityError:
    return NoCapacityError.of_shortage(
        spelled,
        resource=resource,
        requested=requested,
        available=available,
        requester="job cpu=3",
        needs_gpus=False,
        is_spread=True,
        hint="ask for less",
    )


def test_a_client_respells_a_refusal_from_its_fields() -> None:
    sent = to_problem(shortage("memory=4194304 MiB", "memory", 4_194_304, 2_064_384))
    received = from_problem(json.loads(json.dumps(sent)))
    assert isinstance(received, NoCapacityError)
    respelled = received.respelled(cpu=str, memory=lambda mib: f"--memory {mib >> 20}T")
    assert respelled.text == (
        "no host has --memory 4T, which job cpu=3 asks for (the largest has 2064384)"
    )
    assert (respelled.hint, respelled.fields) == ("ask for less", received.fields)


def test_a_gang_is_respelled_with_its_spread() -> None:
    refusal = shortage("3 such containers", "nodes", 3, 2).respelled(nodes="--nodes={}".format)
    assert refusal.text.startswith("the hosts have no room for --nodes=3 at once, each on its own")


def test_a_refusal_of_an_older_daemon_keeps_its_sentence() -> None:
    older = NoCapacityError("no host has cpu=9")
    assert older.respelled(cpu=str) is older
