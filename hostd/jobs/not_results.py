"""Names the caches and logins that libraries write below a job's home, which are not saved. Pure.

All of ``~/.cache`` cannot be left out, because some projects keep their checkpoints or recordings
there. Within the working directory, only the two short lists apply. The other logins are saved
there, and only the job's owner sees them.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Mapping
from typing import Final

CACHES: Final = (
    *(f".cache/huggingface/{each}" for each in ("hub", "datasets", "xet", "assets", "modules")),
    ".cache/huggingface/.agent_harnesses.json",
    ".cache/huggingface/.check_for_update_done",
    ".cache/huggingface/.check_for_skill_update_done",
    *(f".cache/{each}" for each in ("pip", "uv", "torch/hub", "torch/kernels", "vllm")),
    *(".cache/flashinfer", ".cache/llama.cpp", ".triton/cache", ".nv/ComputeCache"),
)
"""Only the default places count. Whoever moves a cache into the job's files wants it kept."""
LOGINS: Final = (
    *(".cache/huggingface/token", ".cache/huggingface/stored_tokens", ".huggingface/token"),
    *(".netrc", ".git-credentials"),
)
_HOME_CACHES: Final = """
    .cache/bazel .cache/ccache .cache/clip .cache/conda .cache/cpp_extension .cache/fontconfig
    .cache/go-build .cache/jax .cache/jedi .cache/kagglehub .cache/matplotlib
    .cache/modelscope .cache/ms-playwright .cache/node-gyp .cache/numba .cache/pdm .cache/pipenv
    .cache/pre-commit .cache/pypoetry .cache/rattler .cache/torch_extensions .cache/virtualenv
    .cache/wandb .cache/whisper .cache/yarn .cache/huggingface/transformers
    .cache/huggingface/metrics .cache/huggingface/evaluate .cache/torch/sentence_transformers
    .cargo/git .cargo/registry .ccache .conda/pkgs .cupy .gradle .keras/datasets .keras/models
    .local/share/uv .local/share/virtualenv .m2 .mamba/pkgs .npm .nv .rustup
    .triton .vscode-server .cursor-server .wget-hsts .cache/mesa_shader_cache
"""
_HOME_LOGINS: Final = """
    .ssh .gnupg .aws .azure .config/gcloud .gsutil .boto .oci .kube .docker .config/containers
    .s3cfg .passwd-s3fs .mc .config/rclone .rclone.conf .config/openstack .config/doctl
    .config/hcloud .lambda_cloud .runpod .config/vastai .vast_api_key .ngc .modal.toml
    .config/hostd .config/gh .config/glab-cli .config/git/credentials .cache/git/credential
    .config/wandb .comet.config clearml.conf .databrickscfg .mlflow/credentials .kaggle
    .config/kaggle .pypirc .npmrc .config/pip .pip .config/pypoetry/auth.toml
    .cargo/credentials .cargo/credentials.toml .rattler/credentials.json .mamba/auth
    .local/share/keyrings .local/share/python_keyring .local/share/jupyter/runtime
    .vault-token .terraform.d .pgpass .my.cnf .Xauthority .bash_history .python_history
"""
ALL_LOGINS: Final = (*LOGINS, *_HOME_LOGINS.split())
CACHES_AND_LOGINS: Final = (*CACHES, *_HOME_CACHES.split(), *ALL_LOGINS)
_PARENT_VARIABLES: Final = {
    "XDG_CACHE_HOME": ".cache/",
    "HF_HOME": ".cache/huggingface/",
    "TORCH_HOME": ".cache/torch/",
}
"""Each of these moves the caches below a directory of the home."""
_CACHE_VARIABLES: Final = """
    HF_HUB_CACHE HUGGINGFACE_HUB_CACHE HF_DATASETS_CACHE HF_XET_CACHE TRANSFORMERS_CACHE
    PIP_CACHE_DIR UV_CACHE_DIR CONDA_PKGS_DIRS TRITON_CACHE_DIR TORCHINDUCTOR_CACHE_DIR
    CUDA_CACHE_PATH NUMBA_CACHE_DIR VLLM_CACHE_ROOT CCACHE_DIR WANDB_CACHE_DIR
"""


def logins_in(homes: Iterable[str]) -> list[bytes]:
    """Return the absolute paths of the known logins in these homes."""
    return [posixpath.join(home, name).encode() for home in set(homes) for name in ALL_LOGINS]


def not_kept_of_home(home: str, directory: str) -> list[str]:
    """Return the absolute paths that are not saved of a home outside the working directory."""
    inside = f"{directory}/"
    paths = (f"{home}/{name}" for name in CACHES_AND_LOGINS) if home else ()
    return [e for e in paths if not (inside.startswith(f"{e}/") or e.startswith(inside))]


def moved_caches(env: Mapping[str, str], kept: Iterable[str]) -> list[str]:
    """Return the caches that variables have moved, unless they lie in or above a kept directory."""
    paths = [
        posixpath.join(env[variable], name.removeprefix(parent))
        for variable, parent in _PARENT_VARIABLES.items()
        for name in (CACHES_AND_LOGINS if variable in env else ())
        if name.startswith(parent)
    ]
    # A directory such as /data may also get results, so the name must say that it is a cache.
    paths += (env[e] for e in _CACHE_VARIABLES.split() if "cache" in env.get(e, "").lower())
    tops = tuple(f"{each.rstrip('/')}/" for each in kept if each)
    return [
        path
        for path in map(posixpath.normpath, paths)
        if path.startswith("/") and not f"{path}/".startswith(tops)
        if not any(top.startswith(f"{path}/") for top in tops)
    ]


def not_results(env: Mapping[str, str], home: str, directory: str) -> list[str]:
    """Return the absolute paths that a job with this home and working directory does not save."""
    home = env.get("HOME", home)
    hub_home = env.get("HF_HOME", f"{env.get('XDG_CACHE_HOME', '~/.cache')}/huggingface")
    token = env.get("HF_TOKEN_PATH", f"{hub_home}/token")
    named = [f"~/{each}" for each in (*CACHES, *LOGINS)]
    named += [token, posixpath.join(posixpath.dirname(token), "stored_tokens")]
    expanded = (home.rstrip("/") + each[1:] if each.startswith("~/") else each for each in named)
    paths = {posixpath.normpath(posixpath.join(directory, each)) for each in expanded}
    return sorted(each for each in paths if not f"{directory}/".startswith(f"{each}/"))
