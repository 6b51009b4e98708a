"""The variables by which a rank of a gang learns its place, and launchers need no flags. Pure."""

from __future__ import annotations

from hostd.model.gangs import Gang, rank_address, rank_name
from hostd.runtime.network.gang_network import INTERFACE


def gang_defaults(gang: Gang, container_id: str, *, gpus: int) -> dict[str, str]:
    """What a user's own variables replace."""
    # For a name, gRPC also asks the name servers, and waits for them.
    master = rank_address(0, 4) if gang.network == "own" else rank_name(0)
    found = {
        "MASTER_ADDR": master,
        "MASTER_PORT": str(gang.master_port),
        "PET_MASTER_ADDR": master,
        "PET_MASTER_PORT": str(gang.master_port),
        "PET_NNODES": str(len(gang.members)),
        "PET_NPROC_PER_NODE": str(gpus or 1),
        # By its own id, NCCL would take two containers of a host for one, with shared memory.
        "NCCL_HOSTID": container_id,
    }
    if len(gang.members) > 1:
        found["PL_TRAINER_NUM_NODES"] = str(len(gang.members))
        # LLaMA-Factory, ms-swift and OpenMMLab's scripts start torchrun themselves, with these.
        # The first does so for a single GPU only if it is forced to.
        found |= {"NNODES": found["PET_NNODES"], "NPROC_PER_NODE": found["PET_NPROC_PER_NODE"]}
        found["FORCE_TORCHRUN"] = "1"
        if not gpus:  # Otherwise accelerate and transformers' Trainer train alone in each process.
            found["ACCELERATE_USE_CPU"] = "true"
    if gang.network == "own":
        found |= dict.fromkeys(
            ("NCCL_SOCKET_IFNAME", "GLOO_SOCKET_IFNAME", "TP_SOCKET_IFNAME"), INTERFACE
        )
    return found


def gang_variables(gang: Gang, container_id: str) -> dict[str, str]:
    """What nothing replaces."""
    rank, size = str(gang.rank_of(container_id)), len(gang.members)
    found = {
        "NODE_RANK": rank,
        "PET_NODE_RANK": rank,
        "HOSTD_NODES": str(size),
        "HOSTD_NODE_NAMES": ",".join(map(rank_name, range(size))),
        "HOSTD_NODE_CONTAINERS": ",".join(each.container_id for each in gang.members),
        "HOSTD_GANG_ID": gang.id,
    }
    if gang.network == "own":
        found["HOSTD_NODE_IPV6"] = ",".join(rank_address(each, 6) for each in range(size))
    return found
