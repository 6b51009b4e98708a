"""The hosts of a lab download a model once between them."""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from tests.cluster.jobs import host_id_of
from tests.cluster.lab import Lab, wait_for
from tests.fakes.model_hub import ModelHub
from tests.firewall_site import socket_in
from tests.model_loading import LOAD, copy, link, told
from tests.support.pythons import python_of_default_image

pytestmark = [pytest.mark.root, pytest.mark.cluster, pytest.mark.long]


def test_two_hosts_share_one_download_and_what_the_hub_has_said():
    at_once, gated = os.urandom(20 << 20), os.urandom(2 << 20)
    with Lab(2) as lab:
        pip = (python_of_default_image(), "-m", "pip", "install", "--quiet", "--target", lab.shared)
        subprocess.run([*pip, "huggingface_hub"], check=True, timeout=600)
        outside = partial(socket_in, lab.outside[1].removeprefix("--net="))
        with ModelHub(lab.address(254), outside) as hub, ThreadPoolExecutor() as pool:
            hub.add("lab/open", {"weights": at_once})
            hub.add("lab/gated", {"weights": gated}, tokens={"ada"}, is_gated=True)
            for host in lab.hosts:
                host.stop()
                host.settings |= {"cache.hub_url": hub.url, "cache.keep_free_bytes": 1}
                host.start()
            lab.join_all()

            def load(number, name, token):
                words = ("--host", host_id_of(lab.hosts[number]), "--env", "PYTHONPATH=/lib2")
                words += ("--host-dir", f"{lab.shared}:/lib2:ro", "--no-files", "--wait")
                code = f"{LOAD}\ntell(load({name!r}, token={token!r}))"
                return told(lab.leader().hostctl("-q", "submit", *words, "python", "-c", code))[0]

            hub.may_finish.clear()
            try:
                first = pool.submit(load, 0, "lab/open", "ada")
                wait_for("half of the download", lambda: hub.downloads_of(at_once))
                second = pool.submit(load, 1, "lab/open", "bob")
                wait_for("the second request", lambda: hub.asked[-1][2] == "bob")
            finally:
                hub.may_finish.set()
            assert [first.result(), second.result()] == [copy(at_once), link(at_once)]
            assert load(0, "lab/gated", "ada") == copy(gated)
            assert load(1, "lab/gated", "bob") == "GatedRepoError"
            with hub.away():
                assert load(1, "lab/gated", "ada") == link(gated)
                assert load(0, "lab/gated", "bob") == "GatedRepoError"
            assert hub.downloads_of(at_once) == hub.downloads_of(gated) == 1
