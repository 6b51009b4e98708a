"""The steps that need no GPU: hosts, disks, links, a live volume and a registry."""

from __future__ import annotations

import re
from collections.abc import Callable

from hostd.cli.trials.lab import PULLED, Lab, why_closed
from hostd.cli.trials.programs import disk, link, shared_counter
from hostd.cli.trials.trial import (
    FailedError,
    SkippedError,
    Steps,
    Trial,
    python_command,
    side_by_side,
)
from hostd.cli.units import size
from hostd.sdk.api import routes
from hostd.sdk.api.replies import DoctorCheck, HostInfo
from hostd.sdk.gpus.engine_builds import card_of
from hostd.sdk.volumes import Volume
from hostd.shared import cuda

OPEN_THE_PORT = "let UDP port 7901 through between all hosts, and give their links the same MTU"
SLOW_DISK_BYTES_PER_S = 50e6
"""A single hard disk is faster."""
SLOW_LINK_BITS_PER_S = 200e6
"""This catches a link that has fallen back to 100 Mbit/s."""
HOST_CHECKS_S = 120.0


def _on_each(
    lab: Lab, hosts: list[HostInfo], check: Callable[[Trial, HostInfo], Steps], fix: str
) -> Steps:
    trials = [(lab.trial(each["name"]), each) for each in hosts]
    return side_by_side(trial.attempt(check(trial, host), fix) for trial, host in trials)


def check_hosts(lab: Lab) -> Steps:
    """Let each host make its own checks and run a job."""

    def check(trial: Trial, host: HostInfo) -> Steps:
        if not host["is_connected"]:
            raise FailedError("it is not connected", "start hostd there, and open TCP port 7901")
        if why := why_closed(host):
            raise SkippedError(f"it is {why}, so no step uses it")
        checks = yield from trial.call(f"{host['name']} checks itself", lambda: _checks(lab, host))
        for each in checks:
            found = ": ".join(filter(None, (each["id"], each["found"], each["why"])))
            if each["status"] == "fail":
                yield trial.say("fail", found, each["fix"] or f"hostctl host doctor {host['name']}")
            elif each["status"] == "warn" and each["id"] != "cuda":
                yield trial.say("warn", found, each["fix"])
        for card in dict.fromkeys(card_of(e) for e in lab.gpus if e["host_id"] == host["id"]):
            why, fix = cuda.trouble_with_defaults(card)
            found = f"{card.model}, {card.in_words()}"
            yield trial.say("warn", f"{found}; {why}", fix) if why else trial.say("ok", found)
        job = yield from trial.submit("host", ["uname", "-srm"], hosts=[host["id"]])
        yield from trial.results(job)
        system = next((each for each in trial.log if each.startswith("Linux")), "its kernel")
        yield trial.say("ok", f"hostd {host['version']} runs a job on {system}")

    return _on_each(lab, lab.all_hosts, check, "see journalctl -u hostd on this host")


def _checks(lab: Lab, host: HostInfo) -> list[DoctorCheck]:
    request = routes.show_host_doctor(host["id"])
    return lab.settings.api.call(request, wait_s=HOST_CHECKS_S)["items"]


def check_disks(lab: Lab) -> Steps:
    """Write and read a file on the disk on which each host keeps the files of jobs."""
    fix = "check this disk's free space (hostctl disk) and its health (dmesg, smartctl)"

    def check(trial: Trial, host: HostInfo) -> Steps:
        free = lab.settings.api.call(routes.show_host_status(host["id"]))["disk_free_bytes"]
        if free < 2 * disk.BLOCKS * disk.BLOCK_BYTES:  # The trial itself must not fill it.
            raise FailedError(f"only {size(free)} of its disk are free")
        job = yield from trial.submit("disk", python_command(disk), hosts=[host["id"]])
        for rates in (yield from trial.results(job)):
            cache = "" if rates["is_direct"] else " through the page cache"
            found = (
                f"a job writes {rates['write'] / 1e6:.0f} MB/s and reads"
                f" {rates['read'] / 1e6:.0f} MB/s{cache}; {size(free)} are free"
            )
            if min(rates["write"], rates["read"]) < SLOW_DISK_BYTES_PER_S:
                yield trial.say("warn", found, "that is slow for an idle disk; use a local SSD")
            else:
                yield trial.say("ok", found)

    return _on_each(lab, lab.hosts, check, fix)


def check_links(lab: Lab) -> Steps:
    """Send data around a ring of all hosts, on the network that gangs use."""
    trial = lab.trial()
    fixes = {"large ones do not": "give the hosts and the switches between them the same MTU"}
    return trial.attempt(_links(lab, trial), OPEN_THE_PORT, fixes)


def _links(lab: Lab, trial: Trial) -> Steps:
    if len(ids := [each["id"] for each in lab.hosts]) < 2:
        raise SkippedError("it needs two hosts")
    command = python_command(link)
    job = yield from trial.submit("links", command, nodes=len(ids), spread=True, hosts=ids)
    results = yield from trial.results(job)
    names = {each["rank"]: each["host"] for each in trial.details(job)["attempts"]}
    for each in results:
        bits_per_s = 8 * each["bytes_per_s"]
        found = (
            f"{names[each['from']]} sends {bits_per_s / 1e6:,.0f} Mbit/s to {names[each['to']]},"
            f" and a round trip takes {each['trip_s'] * 1e3:.2f} ms"
        )
        if bits_per_s < SLOW_LINK_BITS_PER_S:
            yield trial.say("warn", found, "that is slow for an idle link; check it with ethtool")
        else:
            yield trial.say("ok", found)


def check_live_volume(lab: Lab) -> Steps:
    """Let a job on each host count in one file of a live volume."""
    trial = lab.trial()
    fix = "check the data directory of the volume's host, and dmesg on the hosts for NFS errors"
    return trial.attempt(_live_volume(lab, trial), fix)


def _live_volume(lab: Lab, trial: Trial) -> Steps:
    lacks: dict[str, str] = {}

    def ask(host: HostInfo) -> Steps:
        for each in (
            yield from trial.call("the hosts check their NFS", lambda: _checks(lab, host))
        ):
            if each["id"] == "nfs" and each["status"] != "ok":
                lacks[host["name"]] = "; ".join(filter(None, (each["found"], each["fix"])))

    yield from side_by_side(map(ask, lab.hosts if len(lab.hosts) > 1 else ()))
    names = [each["name"] for each in lab.hosts if each["name"] not in lacks]
    names = names if len(names) > 1 else [lab.hosts[0]["name"]] * 2
    trial.afterwards_run(f"volume {lab.name}", "volume", "delete", "--force", lab.name)
    yield from trial.hostctl("volume", "create", lab.name, "--live", "--host", names[0])
    mounts = {"/shared": Volume.from_name(lab.name, client=lab.settings.client())}
    for number, name in enumerate(names):
        command = python_command(shared_counter, "/shared", number, len(names))
        yield from trial.submit("live-volume", command, hosts=[name], volumes=mounts)
    yield from trial.results(*trial.jobs)
    where = ", ".join(dict.fromkeys(names))
    yield trial.say("ok", f"{len(names)} jobs on {where} share files, renames and locks")
    if len(lab.hosts) < 2:
        yield trial.say("skip", "sharing between hosts needs two hosts")
    for name, why in lacks.items():
        yield trial.say("skip", f"{name} cannot share a volume with other hosts: {why}")


def check_registry(lab: Lab) -> Steps:
    """Pull an image, and run a job in it."""
    trial, reference = lab.trial(), lab.options.pull or PULLED

    def check() -> Steps:
        yield from trial.hostctl("image", "pull", "--", reference)
        image = re.findall(r"\bim-\w+", "\n".join(trial.log))[-1]
        job = yield from trial.submit(
            "registry", ["sh", "-c", "exit 0"], image=image, cloud="never"
        )
        yield from trial.results(job)
        yield trial.say("ok", f"{reference} is pulled, and a job runs in it")

    fix = (
        "let the hosts reach the registry, by a proxy or a mirror in build.registries, sign in with"
        " docker login, or name another image that has sh with --pull"
    )
    return trial.attempt(check(), fix)
