"""sacctmgr: lists users with their groups, which are Slurm's accounts."""

from __future__ import annotations

from hostd.slurm import CommandError
from hostd.slurm.arguments import Table
from hostd.slurm.columns import accounting_lines, show

TYPE_CHECKING = False
if TYPE_CHECKING:
    from hostd.slurm.client import Client

TABLE = Table(
    "sacctmgr",
    "[OPTIONS] list user|association [NAME] [format=FIELDS]",
    """
parsable p | with | after each field
parsable2 P | with | between the fields
noheader n | without the heading
associations s | has no effect: a user has one group at most
""",
)
WIDTHS = {"User": 10, "Account": 10, "DefaultAccount": 10, "Cluster": 10}


def run(words: list[str], client: Client) -> int:
    """See ``main``."""
    options, others = TABLE.parse(words)
    verb, kind = [*map(str.lower, others), "", ""][:2]
    if verb not in ("list", "show") or not kind.startswith(("user", "assoc")):
        raise CommandError(
            f"'{' '.join(others[:2])}' is not supported by hostd, only 'list user' is",
            hint="hostctl share shows and sets groups, weights and caps",
        )
    fields, users = ["User", "Account"], []
    for word in others[2:]:
        key, _, value = word.rpartition("=")
        if key.lower() == "format":
            fields = value.split(",")
        elif key.lower() not in ("", "user", "users", "name", "names"):
            raise CommandError(f"{key}= is not supported by hostd")
        elif value.lower() not in ("where", "withassoc"):
            users += value.split(",")
    rows = [
        {"User": user, "Account": group, "DefaultAccount": group, "Cluster": "hostd"}
        for user, group in client.get("/cluster")["accounts"].items()
        if user in (users or [user])
    ]
    show(accounting_lines(WIDTHS, fields, rows, options))
    return 0
