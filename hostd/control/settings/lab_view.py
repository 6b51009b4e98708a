"""Works out which value each host uses, and where the hosts disagree. It does no I/O."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from hostd.control.settings.catalog import DEFAULTS, SETTINGS, shown
from hostd.model import DoctorCheck
from hostd.model.lab_settings import HostSetting
from hostd.store.lab.settings import HostReport, Override

NOT_RESTARTED = "until it restarts"


def taken_from_lab(lab: Mapping[str, str], overrides: Mapping[str, Override]) -> dict[str, str]:
    """Return the lab's values that apply to a host with these settings of its own."""
    merged = {**lab, **{key: each.value for key, each in overrides.items()}}
    return {
        key: text
        for key, text in lab.items()
        if key not in overrides and (not (partner := SETTINGS[key].requires) or merged.get(partner))
    }


@dataclass(frozen=True, slots=True)
class ReportedHost:
    """A host of the lab that has reported its settings."""

    name: str
    report: HostReport
    may_lead: bool = True


@dataclass(frozen=True, slots=True)
class LabView:
    """The settings of the lab and of its hosts at one moment."""

    lab: Mapping[str, str]
    hosts: Sequence[ReportedHost]
    unreported: Sequence[str] = ()
    """The names of members that have not reported their settings yet."""

    def by_host(self, key: str) -> list[HostSetting]:
        """Return the value on each host where it matters. The source is empty for the lab's."""
        found = []
        for host in self.hosts:
            overrides = host.report.overrides
            if key in overrides:
                value, source = overrides[key].value, overrides[key].source
            elif host.may_lead or SETTINGS[key].is_for_workers:
                due = shown(key, taken_from_lab(self.lab, overrides).get(key, DEFAULTS[key]))
                value = host.report.started_with.get(key, due)
                source = "" if value == due else NOT_RESTARTED
            else:
                continue
            found.append(HostSetting(host=host.name, value=value, source=source))
        return found

    def longest_retention(self, key: str) -> str:
        """Return the longest that the lab or any host asks for. 0 days means for ever."""
        values = [each.value for each in self.by_host(key)]
        values += [self.lab[key]] if key in self.lab else []
        return max(values, key=lambda days: int(days) or math.inf, default=DEFAULTS[key])

    def problems(self, key: str) -> list[DoctorCheck]:
        """Return a warning for each reason why the hosts do not all use the lab's value."""
        hosts, found = self.by_host(key), []
        if waiting := [each.host for each in hosts if each.source == NOT_RESTARTED]:
            found.append(
                _warning(
                    f"{key} takes effect on {', '.join(waiting)} after a restart",
                    why="hostd reads this setting only when it starts",
                    fix="run systemctl restart hostd on one host after the other; jobs go on",
                )
            )
        partner = SETTINGS[key].requires
        is_set = self.lab.get(key, DEFAULTS[key]) != DEFAULTS[key]
        is_taken = any(key in taken_from_lab(self.lab, e.report.overrides) for e in self.hosts)
        if is_set and partner and not self.lab.get(partner) and not is_taken:
            found.append(
                _warning(
                    f"{key} takes effect once {partner} is set too",
                    why="the two settings only work together",
                    fix=f"hostctl cluster set {partner} VALUE",
                )
            )
        elif own := {each.value for each in hosts if each.source not in ("", NOT_RESTARTED)}:
            if key in self.lab or any(each.source in ("", NOT_RESTARTED) for each in hosts):
                own.add(shown(key, self.lab.get(key, DEFAULTS[key])))
            if len(own) > 1:
                found.append(self._disagreement(key, hosts))
        return found

    def _disagreement(self, key: str, hosts: Sequence[HostSetting]) -> DoctorCheck:
        places = defaultdict(list)
        if key in self.lab:
            places[shown(key, self.lab[key])].append("the lab")
        for each in hosts:
            if each.source:
                places[each.value].append(f"{each.host} ({each.source})")
            elif key not in self.lab:
                places[each.value].append(f"{each.host} (default)")
        # Every user may run doctor, and a login is half of a credential.
        found = f"{key} differs: " + "; ".join(
            f"{(text and 'a login' if key == 'mail.user' else text) or 'empty'}"
            f" for {', '.join(names)}"
            for text, names in places.items()
        )
        if SETTINGS[key].is_retention:
            found += f"; the longest retention ({self.longest_retention(key)}) applies"
        fix = "remove the hosts' own setting, and restart them"
        return _warning(
            found,
            why="a host's own setting comes first, so the rule depends on which host applies it",
            fix=fix if key in self.lab else f"hostctl cluster set {key} VALUE; then {fix}",
        )

    def findings(self) -> list[DoctorCheck]:
        """Return what ``doctor`` and ``cluster check`` say about the settings."""
        found = [each for key in SETTINGS for each in self.problems(key)]
        if self.unreported:
            text = (
                f"the settings of {', '.join(self.unreported)} are unknown: no job, result or image"
                " expires until every member has reported them, or is removed"
            )
            found.append(DoctorCheck(id="settings", status="info", found=text))
        return found or [DoctorCheck(id="settings", status="ok", found="the same on all hosts")]


def _warning(found: str, *, why: str, fix: str) -> DoctorCheck:
    return DoctorCheck(id="settings", status="warn", found=found, why=why, fix=fix)
