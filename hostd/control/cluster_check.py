"""What the cluster can bear to lose, and what is wrong with its members."""

from __future__ import annotations

from hostd.model import DoctorCheck
from hostd.store import MemberState


def _safety(voters: list[MemberState]) -> DoctorCheck:
    spare = sum(each.is_well for each in voters) - len(voters) // 2 - 1
    if spare > 0:
        return _finding("safety", "ok", f"any {spare} of {len(voters)} voters may die")
    why = "a lost disk loses the state" if len(voters) == 1 else "one more loss stops all writes"
    return _finding("safety", "warn", "no voter may die", why, "add hosts: three make it safe")


def _finding(check: str, status: str, found: str, why: str = "", fix: str = "") -> DoctorCheck:
    assert status in ("ok", "warn", "fail"), status
    return DoctorCheck(id=check, status=status, found=found, why=why, fix=fix)  # type: ignore[arg-type]  # checked above
