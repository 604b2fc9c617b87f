"""Saves the successes that cannot wait for their ack, with one statement for all threads."""

from collections.abc import Callable, Mapping, Set
from concurrent.futures import Future

from coordination import runtime
from coordination.django_tasks.batched_results import BatchSuccess

type SaveBatch = Callable[[Mapping[str, BatchSuccess]], Set[str]]
"""Saves successes by task id, and returns the ids for which they were the first."""


class SharedSaves:
    """While one statement runs, the successes of the other threads collect for the next."""

    def __init__(self, save_batch: SaveBatch) -> None:
        self._save_batch = save_batch
        self._mutex = runtime.mutex()
        self._turn = runtime.mutex()
        self._waiting: dict[str, tuple[BatchSuccess, Future[bool]]] = {}

    def save(self, id_: str, success: BatchSuccess) -> bool:
        """Return once the success is saved, or False if another attempt has succeeded first.

        Raises the error of the statement, which another task's value may have caused.
        """
        own = Future[bool]()
        while not own.done():
            with self._mutex:  # A second attempt at the same task waits for the next statement.
                self._waiting.setdefault(id_, (success, own))
            with self._turn:
                if not own.done():
                    self._save_waiting()
        return own.result()

    def _save_waiting(self) -> None:
        with self._mutex:
            batch, self._waiting = self._waiting, {}
        try:
            first = self._save_batch({id_: success for id_, (success, _) in batch.items()})
        except Exception as error:  # noqa: BLE001 - each thread raises it
            for _, future in batch.values():
                future.set_exception(error)
        else:
            for id_, (_, future) in batch.items():
                future.set_result(id_ in first)
