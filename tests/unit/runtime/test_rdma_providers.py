"""Whether a container's root has the drivers without which libibverbs lists no card."""

from __future__ import annotations

from pathlib import Path

import pytest

from hostd.runtime.host_access import has_rdma_providers
from hostd.runtime.spec import ContainerSpec


def spec_of(root: Path, **env: str) -> ContainerSpec:
    return ContainerSpec(id="ct-1", rootfs=root, args=["true"], env=env)


@pytest.mark.parametrize(
    ("file", "is_found"),
    [
        ("etc/libibverbs.d/mlx5.driver", True),
        ("usr/local/etc/libibverbs.d/efa.driver", True),
        ("opt/conda/etc/libibverbs.d/mlx5.driver", True),
        ("opt/unused/etc/libibverbs.d/mlx5.driver", False),
        ("usr/lib/x86_64-linux-gnu/libibverbs.so.1", False),
        ("etc/libibverbs.d", False),
    ],
)
def test_drivers_count_where_libibverbs_looks(tmp_path: Path, file: str, is_found: bool) -> None:
    (tmp_path / file).parent.mkdir(parents=True)
    (tmp_path / file).touch()
    assert has_rdma_providers(spec_of(tmp_path, PATH="/opt/conda/bin:/usr/bin")) is is_found


def test_a_variable_may_name_the_drivers(tmp_path: Path) -> None:
    assert has_rdma_providers(spec_of(tmp_path, RDMAV_DRIVERS="mlx5"))
