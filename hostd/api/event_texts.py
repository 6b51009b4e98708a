"""The event texts of the routes that are rows of a ``ROUTES`` table (see ``Route.event``)."""

TEXTS = {
    "POST /containers/{id}/stop": "stopped container {}",
    "GET /containers/{id}/exec": "ran a command in container {}",
    "GET /shell": "opened a shell",
    "POST /sandboxes": "started sandbox {}",
    "POST /sandboxes/{id}/memory-snapshots": "saved the memory of sandbox {}",
    "POST /memory-snapshots/{snapshot}/sandboxes": "started a sandbox from a snapshot",
    "POST /sandboxes/{id}/terminate": "ended sandbox {}",
    "POST /sandboxes/{id}/reload": "reloaded the volumes of sandbox {}",
    "PUT /sandboxes/{id}/tags": "tagged sandbox {}",
    "POST /sandboxes/{id}/snapshot": "made an image of sandbox {}",
    "PUT /sandboxes/{id}/mounts": "changed the mounts of sandbox {}",
    "POST /sandboxes/{id}/processes": "ran a command in sandbox {}",
    "POST /sandboxes/{id}/processes/{process}/stdin": "wrote to a command in sandbox {}",
    "POST /sandboxes/{id}/processes/{process}/signal/{number}": "signalled a command in sandbox {}",
    "PUT /sandboxes/{id}/file": "wrote a file in sandbox {}",
    "POST /sandboxes/{id}/files": "changed files in sandbox {}",
    "POST /sandboxes/{id}/tokens": "made a connect token for sandbox {}",
    "PUT /sandboxes/{id}/network": "changed the network of sandbox {}",
}
