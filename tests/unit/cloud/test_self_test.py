"""An instance whose GPUs cannot be used is not admitted: it would be paid for and stay idle."""

import pytest

from hostd.cloud.controller.instance_setup import wait_for_gpus
from hostd.errors import ConflictError
from tests.fakes import nvidia_host


def test_without_a_driver_the_image_is_named_as_the_cause(tmp_path):
    with pytest.raises(ConflictError, match="0 of 1 GPUs can be used") as raised:
        wait_for_gpus(1, tmp_path, 0)
    assert "image with NVIDIA's driver" in raised.value.hint


@pytest.mark.root
def test_all_gpus_of_the_type_and_the_library_of_the_driver_are_needed(tmp_path):
    nvidia_host.add_gpus(tmp_path, ["NVIDIA L4"] * 2)
    nvidia_host.add_nodes(tmp_path, {"nvidia0": 5, "nvidia1": 5, "nvidiactl": 7, "nvidia-uvm": 8})
    with pytest.raises(ConflictError, match="0 of 2 GPUs can be used.*linker"):
        wait_for_gpus(2, tmp_path, 0)
    nvidia_host.add_driver_library(tmp_path)
    wait_for_gpus(2, tmp_path, 0)
    with pytest.raises(ConflictError, match="2 of 4 GPUs can be used"):
        wait_for_gpus(4, tmp_path, 0)
