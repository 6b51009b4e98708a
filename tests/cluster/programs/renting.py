"""User code for a rented machine."""

import os

import hostd

app = hostd.App("renting")


@app.function(
    hosts=[os.environ.get("RENTED_MACHINE", "unset")], secrets=[hostd.Secret.from_name("own")]
)
def reversed_secret() -> str:
    return os.environ["KEY"][::-1]


@app.local_entrypoint()
def main() -> None:
    print(reversed_secret.remote())
