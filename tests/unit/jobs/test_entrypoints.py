"""An ENTRYPOINT that wraps a command is told from one that is the image's own program."""

import pytest

from hostd.jobs.entrypoints import wraps_commands

SCRIPTS = {
    "/wraps.sh": '#!/bin/bash\nsource /opt/env/bin/activate\nexec "$@"\n',
    "/drops.sh": '#!/bin/sh\nif [ "$(id -u)" = 0 ]; then exec gosu app "${@}"; fi\n',
    "/serves.sh": '#!/bin/sh\necho "$@"\n# exec "$@"\nexec python serve.py "$@"\n',
}


@pytest.mark.parametrize(
    ("entrypoint", "wraps"),
    [
        (["/wraps.sh"], True),
        (["/drops.sh"], True),
        (["/usr/bin/tini", "-g", "--"], True),
        (["tini", "--", "/wraps.sh"], True),
        (["/bin/bash", "-l", "/wraps.sh"], True),
        (["conda", "run", "--no-capture-output", "-n", "lab"], True),
        (["bash", "-lc", '. /env; exec "$@"', "--"], True),
        (["env", "A=1"], True),
        ([], False),
        (["/serves.sh"], False),
        (["/wraps.sh", "serve"], False),
        (["tini", "--", "python", "-m", "server"], False),
        (["conda", "run", "-n", "lab", "python", "app.py"], False),
        (["/bin/sh", "-c", "/wraps.sh"], False),
        (["/bin/bash"], False),
        (["env", "A=a b", "serve"], False),
        (["envoy"], False),
    ],
)
def test_it_wraps_only_if_its_arguments_become_the_command(entrypoint, wraps):
    assert wraps_commands(entrypoint, lambda path: SCRIPTS.get(path, "")) is wraps
