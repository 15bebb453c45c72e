"""Threads that run tasks in order."""

import queue
import threading
from collections.abc import Callable

from ._retry import LOG


class Workers:
    """Unlike a `ThreadPoolExecutor`, it still accepts tasks while the interpreter exits."""

    def __init__(self, name: str, count: int) -> None:
        self._tasks: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self.threads = [threading.Thread(target=self._run, name=name, daemon=True) for _ in range(count)]
        for thread in self.threads:
            thread.start()

    def put(self, task: Callable[[], None]) -> None:
        self._tasks.put(task)

    def stop(self) -> None:
        """The threads end after the tasks that are queued."""
        for _ in self.threads:
            self._tasks.put(None)

    def _run(self) -> None:
        while task := self._tasks.get():
            try:
                task()
            except BaseException:
                LOG.exception("a background task has failed; a future that depends on it may never complete")
            # An idle thread must not keep a result alive.
            del task
