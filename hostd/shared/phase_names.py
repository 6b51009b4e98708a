"""The phases of a call (``model.PHASES``) in plain words; ``ui/lib/waterfall.js`` has the same."""

PHASE_NAMES = {
    "earlier_attempts": "earlier attempts",
    "queue": "waiting for a container",
    "place": "choosing where it runs",
    "cloud_launch": "starting a machine",
    "template": "preparing the memory snapshot",
    "image_index": "opening the image's index",
    "mount": "mounting the image",
    "overlay": "making a private root",
    "runc_create": "creating the container",
    "boot": "starting Python",
    "connect": "connecting to the host",
    "fetch_code": "getting your code",
    "import": "importing your module",
    "enter": "running enter hooks",
    "input_load": "opening the arguments",
    "run": "running your code",
    "output_store": "packing the result",
    "deliver": "bringing the result back",
}
