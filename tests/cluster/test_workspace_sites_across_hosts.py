"""A browser reaches a workspace through a host that neither leads nor has the workspace."""

import pytest

from tests.cluster.guests import lab_with_guests
from tests.cluster.jobs import host_id_of
from tests.workspace_visitor import ECHO_TOOL, Visitor, opened_by_hostctl

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]


def test_the_web_port_and_hostctl_lead_to_the_host_of_the_workspace():
    with lab_with_guests("guest", members=3) as lab:
        _, asked, home = lab.members
        client = asked.client()
        recipe = {"steps": [{"op": "from", "image": "debian_slim"}]}
        *_, built = client.lines("POST", "/api/v1/builds", {"recipe": recipe})
        wanted = {"name": "far", "image_id": built["image_id"], "hosts": [host_id_of(home)]}
        client.request("POST", "/api/v1/workspaces", wanted)
        # Before its first start the workspace has no host, and the one that is asked answers.
        direct = Visitor(client.request("POST", "/api/v1/workspaces/far/links", {})["url"]).enter()
        started = direct.ask("POST", "/api/v1/start").json
        assert started["host_id"] == host_id_of(home)
        assert asked.hostctl("exec", started["container_id"], "sh", "-c", ECHO_TOOL).returncode == 0
        assert direct.start("code")["state"] == "ready"
        seen = direct.ask("GET", "/code/x").json
        assert (seen["host"], seen.get("cookie")) == (direct.link.netloc, None)
        again = Visitor(client.request("POST", "/api/v1/workspaces/far/links", {})["url"]).enter()
        assert again.ask("GET", "/code/x").json["pid"] == seen["pid"]
        with opened_by_hostctl(asked.environ, "far") as (link, _):
            assert Visitor(link).enter().ask("GET", "/code/x").json["pid"] == seen["pid"]
        client.request("POST", "/api/v1/workspaces/far/stop", timeout=280)
