"""Which tunnels get a name of their own under the name ``modal``."""

import os
import subprocess
import sys

from tests.daemon_process import ROOT

PROGRAM = """
import socket, sys
from hostd.sdk.sandbox_network import tunnel_of

def shown(kind, ca):
    return f"{tunnel_of(dict(host='192.0.2.7', host_port=40001, kind=kind, ca=ca)).host}"

print(shown("tcp", ""), shown("tls", ""), shown("tls", "the cluster's CA"))
sys.modules["smolagents"] = sys
print(socket.getaddrinfo(shown("tls", ""), 443)[0][4], socket.getaddrinfo("192.0.2.7", 443)[0][4])
"""


def test_a_tunnel_with_the_sites_certificate_keeps_its_address_except_for_smolagents():
    env = {**os.environ, "HOSTD_AS_MODAL": "1"}
    said = subprocess.check_output([sys.executable, "-c", PROGRAM], env=env, cwd=ROOT, text=True)
    assert said.splitlines() == [
        "192.0.2.7 192.0.2.7 40001.192-0-2-7.hostd.invalid",
        "('192.0.2.7', 40001) ('192.0.2.7', 443)",
    ]
