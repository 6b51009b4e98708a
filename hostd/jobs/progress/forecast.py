"""Chooses the counter that stands for a whole run, and says when it will reach its total. Pure.

A wrong end is worse than none. The first pass of an inner loop looks like a whole run, so a counter
gives an expected end only with evidence that it is the outermost. Any other gives a lower bound.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from hostd.jobs.progress.counter import MEASURED_S_MIN, Counter, Pace, unit_s
from hostd.jobs.progress.counters import Counters
from hostd.model.job_progress import SECONDS_MAX, TEXT_CHARS_MAX, JobProgress

PAUSE_FACTOR: Final = 3
"""A run is overdue when it has not counted for so many times its longest earlier pause."""
OVERDUE_S_MIN: Final = 10.0
CHANGES_MIN: Final = 3
"""A counter's pauses are known after so many changes."""
INNER_BOUND_S_MIN: Final = 600.0
"""The rest of an inner loop is not worth showing if it is shorter."""
FEW_EPOCHS: Final = 8
"""With fewer epochs, one more or less would change the end too much."""


class _Estimate(NamedTuple):
    counter: Counter
    text: str
    fraction: float | None = None
    ends_at_s: float | None = None
    is_sure: bool = False
    is_finished: bool = False


def progress_of(counters: Counters, now_s: float, read_until_s: float) -> JobProgress | None:
    """Return how far a run is, or None if it counts nothing."""
    if (found := _Run(counters).estimate()) is None:
        return None
    quiet_s = round(min(max(read_until_s - counters.moved_at_s, 0), SECONDS_MAX), 1)
    changes = max(each.changes for each in counters.by_key.values())
    is_overdue = (
        not found.is_finished
        and changes >= CHANGES_MIN
        and quiet_s > max(PAUSE_FACTOR * found.counter.longest_pause_s, OVERDUE_S_MIN)
    )
    left_s = None
    if found.ends_at_s is not None and not is_overdue and 0 < found.ends_at_s - now_s < SECONDS_MAX:
        left_s = round(found.ends_at_s - now_s, 1)
    return JobProgress(
        text=found.text[:TEXT_CHARS_MAX],
        fraction=None if found.fraction is None else round(min(max(found.fraction, 0), 1), 5),
        ends_in_s=left_s if found.is_sure else None,
        at_least_s=None if found.is_sure else left_s,
        last_step_s=quiet_s,
        quiet_s=quiet_s if is_overdue else None,
    )


def _text(counter: Counter, total: float) -> str:
    value = f"{counter.last.value:,.2f}".removesuffix(".00")
    unit = counter.unit or ("item" if counter.kind == "aside" else "step")
    return f"{unit} {value} of {total:,.0f}" if total else f"{unit} {value}"


class _Run:
    """The counters of a run at one moment."""

    def __init__(self, counters: Counters) -> None:
        self._counters = counters
        self._all = list(counters.by_key.values())
        self._live = [each for each in self._all if not self._is_left_behind(each)]
        epochs = (each for each in self._live if each.kind == "epoch")
        self._epoch = max(
            epochs,
            key=lambda each: (each.total > 0, not each.is_finished, each.is_exact, each.changes),
            default=None,
        )

    def estimate(self) -> _Estimate | None:
        steps = [each for each in self._live if each.kind in ("step", "unnamed")]
        # Of the loops that are open, the one that has begun first encloses the others.
        steps.sort(key=lambda e: (e.is_finished, not self._total(e), e.restarts > 0, e.first.at_s))
        moving = [each for each in steps if each.changes]
        for each in moving:
            if self._covers_training(each):
                return self._by_steps(each, is_whole=self._is_only_training(each))
        if self._epoch is not None and (self._epoch.changes or self._epoch.total or moving):
            inner = max(moving, key=lambda each: (each.total, each.last.at_s), default=None)
            return self._by_epochs(self._epoch, inner)
        others = (each for each in self._live if each.changes and each.total)
        for each in (*moving, *others):
            if not each.is_finished:
                return self._by_steps(each, is_whole=False)
        return None

    def _is_left_behind(self, counter: Counter) -> bool:
        """Return whether the run has gone on to another loop, as after a warm-up or a break."""
        later = [e for e in self._all if e.first.at_s > counter.last.at_s and e.changes]
        if counter.kind == "epoch":
            return any(each.kind == "epoch" for each in later) or (
                counter.is_finished and any(each.kind == "step" for each in later)
            )
        return any(
            each.kind in ("epoch", "step") or (counter.is_finished and each.kind == "unnamed")
            for each in later
        )

    def _total(self, counter: Counter) -> float:
        """Return the printed total, or else that of the settings if they name only one."""
        totals = self._counters.totals
        if counter.total or counter.restarts or list(totals) != [counter.unit]:
            return counter.total
        total, *others = totals[counter.unit]
        return 0.0 if others or counter.last.value > total else total

    def _covers_training(self, counter: Counter) -> bool:
        """Return whether there is evidence that a counter does not begin anew with each epoch."""
        totals = self._counters.totals
        if counter.restarts or not self._total(counter):
            return False
        if any(e.kind != "epoch" and self._encloses(e, counter) for e in self._live):
            return False
        if self._counters.has_trainer_log and counter.is_exact:
            return True
        if (epoch := self._epoch) is not None:
            if epoch.restarts:
                return counter.unit == "round" and counter.total >= 2 * FEW_EPOCHS
            spanned = [e for e in epoch.marks[1:] if e.at_s > counter.first.at_s]
            has_gone_on = bool(spanned) and counter.last.at_s > spanned[0].at_s
            is_single = self._total(epoch) == 1 and (epoch.is_exact or epoch.first.value == 1)
            return is_single or (has_gone_on and epoch.last.value >= epoch.first.value + 1)
        if any(counter.total in values for values in totals.values()):
            return True
        if totals.get("epoch", {1}) != {1}:
            return False
        if counter.kind == "step":
            # People choose a round number of steps, and an epoch has any number of batches.
            total = int(self._total(counter))
            is_round = total % 10 == 0 or total % 100 == 99 or total.bit_count() == 1
            return is_round or not counter.total or counter.unit not in ("step", "iteration")
        # A bar that takes one step for each pass of another one counts epochs.
        return any(
            each.kind != "aside"
            and each.first.at_s > counter.first.at_s
            and each.restarts >= max(counter.last.value - counter.first.value, 2) / 2
            for each in self._all
        )

    def _encloses(self, outer: Counter, inner: Counter) -> bool:
        """Return whether a loop was open before another one began, and goes more slowly."""
        return (
            outer is not inner
            and outer.kind != "aside"
            and outer.total > 1
            and (outer.changes > 0 or outer.last.value <= 1)
            and outer.total != self._total(inner)
            and not (outer.is_finished or outer.restarts)
            and outer.first.at_s <= inner.first.at_s
            and outer.last.at_s <= inner.marks[0].at_s
        )

    def _is_only_training(self, counter: Counter) -> bool:
        """Return False if there are signs of several trainings, one after the other."""
        totals = self._counters.totals
        if counter.restarts or self._counters.has_several_runs:
            return False
        if totals.keys() & {"fold", "trial", "run", "seed"}:
            return False
        for each in self._all:
            is_repeat = each.kind == "repeat" or (each.unit == "round" and each is not counter)
            if is_repeat and not each.is_finished:
                return False
            # A heading such as "model 1/3" has no known word, and stands right before the loop.
            is_heading = each.kind == "aside" and not each.is_exact and each.last.value <= 1
            if is_heading and each.total > 1 and each.last.at_s <= counter.first.at_s:
                return False
            if each.kind != "epoch" and self._encloses(each, counter):
                return False
        return True

    def _by_steps(self, counter: Counter, *, is_whole: bool) -> _Estimate:
        total = self._total(counter)
        at_s, value = counter.last
        pace = counter.pace()
        ends_at_s = at_s + (total - value) * pace.unit_s if pace and total else None
        if counter.restarts and ends_at_s is not None and ends_at_s - at_s < INNER_BOUND_S_MIN:
            ends_at_s = None
        # The pauses between the passes of an inner loop are not in the pace before they have come.
        knows_pauses = counter.kind != "step" or not any(
            0 < each.total < total and each.first.at_s == counter.first.at_s and each.restarts < 2
            for each in self._all
            if each.kind == "unnamed"
        )
        is_near_total = 0 < total <= value + counter.stride
        return _Estimate(
            counter,
            _text(counter, total),
            fraction=value / total if is_whole else None,
            ends_at_s=ends_at_s,
            is_sure=is_whole and knows_pauses and pace is not None and pace.is_steady,
            is_finished=counter.is_finished if counter.total else is_near_total,
        )

    def _by_epochs(self, epoch: Counter, inner: Counter | None) -> _Estimate:
        total = self._total(epoch)
        text = _text(epoch, total)
        if inner is not None:
            text += f", {_text(inner, inner.total)}"
        if not total:
            end_s = self._by_steps(inner, is_whole=False).ends_at_s if inner else None
            is_far = end_s is not None and end_s - self._counters.moved_at_s >= INNER_BOUND_S_MIN
            return _Estimate(epoch, text, ends_at_s=end_s if is_far else None)
        done, count, is_clear = _epochs_done(epoch, total, inner)
        is_whole = self._is_only_training(epoch)
        if inner is not None and (not inner.total or inner.last.at_s < epoch.last.at_s):
            inner = None
        part = inner.last.value / inner.total if inner else 0.0
        inner_pace = inner.pace() if inner else None
        pass_s = inner.total * inner_pace.unit_s if inner and inner_pace else None
        pace = epoch.pace() or _pace_of_one_epoch(epoch, pass_s)
        ends_at_s = None
        if pace is not None:
            ends_at_s = epoch.last.at_s + (count - done) * pace.unit_s
        elif inner is not None and pass_s is not None:  # The time of validation is not known yet.
            ends_at_s = inner.last.at_s + (count - done - part) * pass_s
        # A limit of steps may end the run before its last epoch.
        has_limit = self._counters.totals.keys() & {"step", "iteration", "update"}
        if has_limit and not self._is_within(count, inner):
            return _Estimate(epoch, text, is_finished=epoch.is_finished)
        return _Estimate(
            epoch,
            text,
            fraction=(done + part) / count if is_whole else None,
            ends_at_s=ends_at_s,
            is_sure=is_whole and is_clear and pace is not None and pace.is_steady,
            is_finished=done + epoch.stride >= count and (inner is None or inner.is_finished),
        )

    def _is_within(self, epochs: float, inner: Counter | None) -> bool:
        """Return whether all epochs fit into the steps that the settings allow."""
        totals = self._counters.totals
        limit = min(min(values) for unit, values in totals.items() if unit != "epoch")
        return inner is not None and 0.95 * epochs * inner.total <= limit


def _epochs_done(epoch: Counter, total: float, inner: Counter | None) -> tuple[float, float, bool]:
    """Return the epochs done at the last count, the number of all, and whether both are clear."""
    value = epoch.last.value
    if epoch.is_exact:
        return value, total, True
    is_from_zero = epoch.first.value == 0
    done = value if is_from_zero else value - 1
    follows_pass = inner is not None and inner.first.at_s < epoch.first.at_s - MEASURED_S_MIN
    if follows_pass or (epoch.is_summary and not epoch.is_repeated):
        done += 1
    if not (is_from_zero and epoch.total):
        return done, total, True
    # "Epoch 0/24" names the last of 25 epochs, and "Epoch 0/25" their number.
    is_clear = total >= FEW_EPOCHS
    return done, total + 1 if is_clear and total % 5 == 4 else total, is_clear


def _pace_of_one_epoch(epoch: Counter, pass_s: float | None) -> Pace | None:
    """Trust a single interval only if it cannot have had much of the run's warm-up in it."""
    if len(epoch.marks) != 2 or epoch.last.at_s - epoch.marks[0].at_s < MEASURED_S_MIN:
        return None
    epoch_s = unit_s(*epoch.marks)
    is_confirmed = pass_s is not None and 0.85 <= pass_s / epoch_s <= 1.1
    is_second = epoch.is_summary and not (epoch.is_repeated or epoch.is_exact)
    return Pace(epoch_s, is_steady=True) if is_confirmed or is_second else None
