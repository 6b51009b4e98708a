"""User code that shares files between hosts."""

import os

import hostd

app = hostd.App("sharing")
notes = hostd.Volume.from_name("notes", create_if_missing=True)


@app.function(cpu=1, volumes={"/notes": notes}, secrets=[hostd.Secret.from_dict({"WHO": "lab"})])
def note(number: int) -> str:
    with open(f"/notes/{number}", "w") as file:
        file.write(os.environ["WHO"] * 1000)
    notes.commit()
    return os.environ["HOSTD_CONTAINER_ID"]


@app.function()
def read_in_sandbox(sandbox_id: str, path: str) -> str:
    return hostd.Sandbox.from_id(sandbox_id).exec("cat", path).stdout.read()
