"""The daemon drops the annotations that nothing reads."""

import json
import subprocess
import sys

PROGRAM = """
import json
from hostd.idle.imports import without_annotations
with without_annotations():
    from hostd.api import binding
    from hostd.peer import installer
    from hostd.store.sealing import Sealer
owners = {
    "function": installer.version_of, "method": Sealer.sign,
    "record": installer.Archive, "api": binding.is_record,
}
print(json.dumps([name for name, each in owners.items() if each.__annotations__]))
"""


def test_only_records_and_the_api_keep_their_annotations():
    said = subprocess.check_output([sys.executable, "-c", PROGRAM], timeout=300)
    assert json.loads(said) == ["record", "api"]
