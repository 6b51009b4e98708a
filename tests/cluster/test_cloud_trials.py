"""cloud bake and cloud check --launch, with instances that really boot."""

import pytest

from tests.cloud_world.world import POOL, World
from tests.cluster.guests import holders_of

pytestmark = [pytest.mark.cluster, pytest.mark.root, pytest.mark.long]


def test_a_baked_image_has_no_key_and_its_instance_passes_the_check():
    with World("gcp") as world:
        world.add_pool("--max", "1", "--budget-day", "10")
        said = world.hostctl("cloud", "bake", POOL)
        assert "is ready; its storage is billed" in said
        assert "the instance is gone" in said
        assert world.cloud.alive() == []
        assert "has its image already" in world.hostctl("cloud", "bake", POOL)

        (image,), (baker,) = world.directory.glob("image-*"), world.cloud.machines
        host_key = baker.user_data.partition("PRIVATE KEY-----\n")[2].splitlines()[2]
        cluster = baker.request["labels"]["hostd-cluster"]
        texts = [host_key, cluster, baker.launch_id, world.launches()[0]["host_id"]]
        assert holders_of([each.encode() for each in texts], image) == set()
        names = {path.name for path in image.rglob("*") if path.is_file()}
        assert not names & {"host-id", "host.key", "api-token", "state.db", "ssh_host_ed25519_key"}
        assert (image / "etc/machine-id").read_text() == ""

        said = world.hostctl("cloud", "check", POOL, "--launch")
        for words in ("ran a container and joined", "powered itself off", "the instance is gone"):
            assert words in said
        _, checked = world.wait_gone()
        assert world.instances[checked["id"]].has_powered_off
        assert checked["offer"]["is_baked"]
        assert "install" not in [step["name"] for step in checked["steps"]]
