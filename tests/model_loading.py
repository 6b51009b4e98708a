"""Code for containers that load from the hub with huggingface_hub, and readers of what it prints."""

import hashlib
import json

LOAD = """
import hashlib, json, os, huggingface_hub as hf
def load(name, file="weights", **options):
    try:
        path = hf.hf_hub_download(name, file, **options)
    except Exception as error:
        return type(error).__name__
    is_shared = os.path.realpath(path).startswith("/run/hostd/models/")
    return ["link" if is_shared else "copy", hashlib.sha256(open(path, "rb").read()).hexdigest()]
def tell(*values):
    print("told", json.dumps(values))
"""


def link(content):
    return ["link", hashlib.sha256(content).hexdigest()]


def copy(content):
    return ["copy", hashlib.sha256(content).hexdigest()]


def told(done):
    lines = [line for line in done.stdout.splitlines() if line.startswith("told ")]
    assert lines, done.stdout + done.stderr
    return json.loads(lines[-1].removeprefix("told "))
