"""Reads a cloud's credentials from where its own tools keep them. No metadata service is asked."""

from __future__ import annotations

import configparser
import json
import os
from pathlib import Path
from typing import NamedTuple

from hostd.errors import InvalidError
from hostd.runner.text_decoding import decode
from hostd.sdk.text_files import with_lf

FILE_BYTES_MAX = 2**20
_LASTING = (
    "the leader must be able to terminate instances next week too: make an IAM user with the"
    " policy of `hostctl cloud policy aws`, and give its access key"
)


class Found(NamedTuple):
    """Credentials as the API takes them, and what lay beside them."""

    credentials: dict[str, str]
    source: str
    region: str = ""
    project: str = ""


def find(provider: str, *, profile: str | None, key_file: str | None) -> Found:
    """Those that the options name, else the variables, else the default profile.

    Raises:
        InvalidError: there are none, or they would not last.
    """
    if provider == "aws":
        if key_file is not None:
            raise InvalidError("--key-file is for gcp", hint="aws takes --profile, or variables")
        return _aws(profile)
    if profile is not None:
        raise InvalidError("--profile is for aws", hint="gcp takes --key-file")
    return _gcp(key_file or os.environ.get("GOOGLE_APPLICATION_CREDENTIALS"))


def _read(path: str) -> str:
    with Path(path).expanduser().open("rb") as file:
        return with_lf(decode(file.read(FILE_BYTES_MAX), path))


def _section(variable: str, default: str, name: str) -> dict[str, str]:
    path, parser = os.environ.get(variable) or default, configparser.RawConfigParser(strict=False)
    try:
        parser.read_string(_read(path))
    except FileNotFoundError:
        return {}
    except OSError as error:
        raise InvalidError(f"{path} cannot be read: {error.strerror}") from None
    except configparser.Error:  # Its text would quote the line, with the secret.
        raise InvalidError(f"{path} is no file of sections and KEY = VALUE lines") from None
    return dict(parser[name]) if parser.has_section(name) else {}


def _aws(profile: str | None) -> Found:
    name = profile or os.environ.get("AWS_PROFILE") or "default"
    in_config = name if name == "default" else f"profile {name}"
    values = _section("AWS_CONFIG_FILE", "~/.aws/config", in_config)
    values.update(_section("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials", name))
    region = os.environ.get("AWS_REGION") or os.environ.get("AWS_DEFAULT_REGION")
    region, source = region or values.get("region", ""), f"AWS profile {name}"
    if profile is None and os.environ.get("AWS_ACCESS_KEY_ID"):
        names = ("aws_access_key_id", "aws_secret_access_key", "aws_session_token")
        values = {each: os.environ.get(each.upper(), "").strip() for each in names}
        source = "the environment"
    passing = (
        "aws_session_token",
        "role_arn",
        "sso_session",
        "sso_start_url",
        "credential_process",
    )
    if kind := next((each for each in passing if values.get(each)), None):
        raise InvalidError(f"{source} has credentials that expire ({kind})", hint=_LASTING)
    key, secret = values.get("aws_access_key_id"), values.get("aws_secret_access_key")
    if not (key and secret):
        raise InvalidError(
            f"{source} has no access key with its secret",
            hint="give --profile NAME, or set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY;"
            " sudo drops variables and has a home of its own",
        )
    return Found({"kind": "access_key", "id": key, "secret": secret}, source, region=region)


def _gcp(path: str | None) -> Found:
    hint = (
        "make one with: gcloud iam service-accounts keys create FILE --iam-account ADDRESS."
        " Organisations forbid such keys by default: their administrator must exempt the project"
        " from the policies iam.disableServiceAccountKeyCreation and"
        " iam.managed.disableServiceAccountKeyCreation"
    )
    if not path:
        text = "no key of a service account: give --key-file or GOOGLE_APPLICATION_CREDENTIALS"
        raise InvalidError(text, hint=hint)
    try:
        key = json.loads(_read(path))
    except OSError as error:
        raise InvalidError(f"{path} cannot be read: {error.strerror}") from None
    except (ValueError, InvalidError):  # Google also offers keys in the binary format P12.
        key = None
    names = {"email": "client_email", "private_key": "private_key", "token_uri": "token_uri"}
    if not (isinstance(key, dict) and all(isinstance(key.get(n), str) for n in names.values())):
        raise InvalidError(f"{path} is not the JSON key of a service account", hint=hint)
    credentials = {"kind": "service_account", **{ours: key[n] for ours, n in names.items()}}
    return Found(credentials, path, project=str(key.get("project_id", "")))
