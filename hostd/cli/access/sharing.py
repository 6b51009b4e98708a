"""The commands ``share`` and ``unshare``, which every kind of thing has in the same form."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import click

from hostd.cli.group import Command
from hostd.cli.output import print_record
from hostd.cli.settings import Settings
from hostd.cli.units import plain
from hostd.errors import NotFoundError
from hostd.sdk.api import routes
from hostd.sdk.api.replies import Grant

Finder = Callable[..., str]
"""Takes the settings, a name and the kind's own options, and returns the id of the thing."""
Option = Callable[[Any], Any]

_WITH_HELP = "A user, or a group as @GROUP; repeatable. By default, {}."


def grants_text(grants: Sequence[Grant]) -> str:
    """Say with whom a thing is shared, such as ``bob (change), the lab (read)``."""
    words = {"see": "read, without files"}
    parties = [
        f"{'the lab' if each['grantee'] == '*' else each['grantee']}"
        f" ({words.get(each['access'], each['access'])})"
        for each in grants
    ]
    return ", ".join(parties) or "nobody"


def _found_first(
    settings: Settings, names: Sequence[str], find: Callable[[str], str]
) -> list[tuple[str, str]]:
    """Return each name with its id, in an order in which a wrong name fails before any change.

    Otherwise ``share data bob``, without ``--with``, would open ``data`` to the whole lab.
    """
    if len(names) == 1:
        return [(names[0], find(names[0]))]
    found = []
    for name in names:
        try:
            ref = find(name)
            is_own = settings.api.call(routes.show_sharing(ref))["access"] == "own"
        except NotFoundError as error:
            hint = f"nothing was changed; to name a person or a group, write --with {name}"
            raise NotFoundError(error.text, hint=hint) from None
        found.append((is_own, name, ref))
    return [(name, ref) for _, name, ref in sorted(found, key=lambda each: each[0])]


def sharing_commands(
    kind: str,
    find: Finder,
    *,
    read: str,
    change: str,
    metavar: str = "NAME",
    options: Sequence[Option] = (),
    share_options: Sequence[Option] = (),
) -> list[click.Command]:
    """Return ``share`` and ``unshare`` for a kind.

    Args:
        read: what a reader may do, as the end of the sentence "They may".
        change: what ``--change`` adds to that.
        options: further options of both commands. ``find`` gets them, except for ``owner``.
        share_options: ``--variables`` and ``--undo``, for the kinds that have them.
    """
    plural = f"{kind}es" if kind.endswith("x") else f"{kind}s"

    def apply(
        settings: Settings, names: Sequence[str], body: dict[str, object], more: dict[str, Any]
    ) -> None:
        if owner := more.pop("owner", None):
            body["owner"] = owner
        for name, ref in _found_first(settings, names, partial(find, settings, **more)):
            record = settings.api.call(routes.change_sharing(ref, body=body), retry=True)
            shared = grants_text(record["shared_with"]) if record["owner"] else "everybody"
            lines = [(kind, name), ("owner", record["owner"] or "-"), ("shared with", shared)]
            print_record(settings, record, lines)
            for note in record["notes"]:
                print(plain(f"note: {note}"), file=sys.stderr)

    @click.command("share", cls=Command, help=f"Share {plural} with others.\n\nThey may {read}.")
    @click.argument("names", nargs=-1, required=True, metavar=f"{metavar}...")
    @click.option(
        "--with", "grantees", multiple=True, metavar="WHO", help=_WITH_HELP.format("the whole lab")
    )
    @click.option(
        "--change/--read-only",
        "--writable",
        "may_change",
        help=f"With --change, they may also {change}.",
    )
    @click.pass_obj
    def share(
        settings: Settings,
        /,
        names: tuple[str, ...],
        grantees: tuple[str, ...],
        may_change: bool,
        **more: Any,
    ) -> None:
        undo, variables = more.pop("undo", False), more.pop("variables", False)
        if undo and variables:
            raise click.UsageError("to withhold the variables, share again without --variables")
        access = "none" if undo else "change" if may_change else "read"
        body = {"grantees": grantees, "access": access, "with_variables": variables}
        apply(settings, names, dict(body), more)

    text = f"End the sharing of {plural}.\n\nWork that has been accepted keeps its access."

    @click.command("unshare", cls=Command, help=text)
    @click.argument("names", nargs=-1, required=True, metavar=f"{metavar}...")
    @click.option(
        "--with", "grantees", multiple=True, metavar="WHO", help=_WITH_HELP.format("everybody")
    )
    @click.pass_obj
    def unshare(
        settings: Settings, /, names: tuple[str, ...], grantees: tuple[str, ...], **more: Any
    ) -> None:
        apply(settings, names, {"grantees": grantees, "access": "none"}, more)

    for option in (*share_options, *options):
        option(share)
    for option in options:
        option(unshare)
    return [share, unshare]


def add_sharing(group: click.Group, kind: str, find: Finder, **words: Any) -> None:
    """Give a group of commands the ``sharing_commands`` of its kind."""
    for each in sharing_commands(kind, find, **words):
        group.add_command(each)
