"""Exponential back-off. The SDK uses it too, so it is written for Python 3.9, without imports."""


def backoff_s(failures: int, first_s: float, max_s: float, *, factor: float = 2.0) -> float:
    """Return the pause after so many failures in a row.

    The pause is zero before any failure and ``first_s`` after the first one. Each further failure
    multiplies it by ``factor``, up to ``max_s``.
    """
    if failures <= 0:
        return 0.0
    try:
        return min(first_s * float(factor) ** (failures - 1), max_s)
    except OverflowError:
        return max_s
