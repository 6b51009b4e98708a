"""``modal.config``: the settings that programs written for Modal read."""

from __future__ import annotations

import logging
import os
from typing import Any

from hostd.sdk.context import environment_of

_DEFAULTS: dict[str, Any] = {
    **dict.fromkeys(("server_url", "token_id", "token_secret", "task_id", "image_id")),
    **dict.fromkeys(("environment", "image_builder_version", "serve_timeout", "default_cloud")),
    **dict.fromkeys(("force_build", "ignore_cache", "traceback"), False),
    "dev_suffix": "",
    "loglevel": "WARNING",
}


class Config:
    """Settings from ``MODAL_<KEY>`` variables; ``~/.modal.toml`` is not read."""

    def get(self, key: str, *, profile: str | None = None, use_env: bool = True) -> Any:
        """The value of a setting; None for one that hostd does not know."""
        if key == "environment":
            return environment_of(None)
        default = _DEFAULTS.get(key)
        text = os.environ.get(f"MODAL_{key.upper()}") if use_env else None
        if text is None:
            return default
        return text.lower() not in ("", "0", "false") if default is False else text

    def override_locally(self, key: str, value: str) -> None:
        """Change a setting for this process."""
        os.environ[f"MODAL_{key.upper()}"] = value

    def to_dict(self, *, include_internal: bool = False) -> dict[str, Any]:
        """All settings."""
        return {key: self.get(key) for key in sorted(_DEFAULTS)}

    def __getitem__(self, key: str) -> Any:
        return self.get(key)


def config_profiles() -> list[str]:
    """The one profile."""
    return [_profile]


config = Config()
logger = logging.getLogger("modal-client")
_profile = "default"
