"""scikit-learn and joblib in containers.

    hostd.register_joblib(image=hostd.Image.debian_slim().pip_install("scikit-learn"))
    with joblib.parallel_config("hostd", n_jobs=20):
        GridSearchCV(...).fit(x, y)

joblib hands over batches of calls; each becomes one input.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from hostd.sdk.executor import Executor

if TYPE_CHECKING:
    from collections.abc import Callable

JOBS_DEFAULT = 16
"""For ``n_jobs=-1``: the client does not know how many containers the hosts have room for."""


def register_joblib(**options: Any) -> None:
    """Make ``"hostd"`` a backend of joblib.

    Args:
        options: the keywords of ``@app.function``; the image must have joblib and what your code
            imports, in the versions that are here.
    """
    from joblib import register_parallel_backend  # type: ignore[import-not-found, unused-ignore]
    from joblib.parallel import (  # type: ignore[import-not-found, unused-ignore]
        AutoBatchingMixin,
        ParallelBackendBase,
    )

    class Backend(AutoBatchingMixin, ParallelBackendBase):  # type: ignore[misc]  # joblib has no types
        """joblib's protocol over an Executor."""

        supports_retrieve_callback = True
        supports_sharedmem = False

        def effective_n_jobs(self, n_jobs: int | None) -> int:
            return JOBS_DEFAULT if n_jobs is None or n_jobs < 0 else max(1, n_jobs)

        def configure(self, n_jobs: int = 1, parallel: Any = None, **_: Any) -> int:
            count = self.effective_n_jobs(n_jobs)
            self.parallel = parallel
            self._executor = Executor(max_workers=count, **options)
            return count

        def submit(self, func: Callable[[], Any], callback: Any = None) -> Any:
            future = self._executor.submit(func)
            if callback is not None:
                future.add_done_callback(callback)
            return future

        def retrieve_result_callback(self, out: Any) -> Any:
            return out.result()

        def terminate(self) -> None:
            self._executor.shutdown()

        def abort_everything(self, ensure_ready: bool = True) -> None:
            self._executor.terminate_workers()
            if ensure_ready:
                self.configure(self.parallel.n_jobs, self.parallel)

    register_parallel_backend("hostd", Backend)
