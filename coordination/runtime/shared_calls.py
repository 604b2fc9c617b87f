"""Lets threads that call a server at the same time share one call."""

from collections.abc import Callable, Mapping
from concurrent.futures import Future

from coordination.runtime import hooks, mutexes


class SharedCalls[Key, Argument, Result]:
    """While one call runs, the arguments of the other threads collect for the next.

    A thread that is alone waits for nothing. `call_all` must return a result for each key.
    """

    def __init__(self, call_all: Callable[[Mapping[Key, Argument]], Mapping[Key, Result]]) -> None:
        self._call_all = call_all
        self._reset()
        hooks.register(reset=self._reset)

    def _reset(self) -> None:
        self._mutex = mutexes.mutex()
        self._turn = mutexes.mutex()
        self._waiting: dict[Key, tuple[Argument, Future[Result]]] = {}

    def call(self, key: Key, argument: Argument) -> Result:
        """Return this key's result. Raises the call's error, which another key may have caused."""
        own = Future[Result]()
        while not own.done():
            with self._mutex:  # A second thread with the same key waits for the next call.
                self._waiting.setdefault(key, (argument, own))
            with self._turn:
                if not own.done():
                    self._call_waiting()
        return own.result()

    def _call_waiting(self) -> None:
        with self._mutex:
            batch, self._waiting = self._waiting, {}
        if not batch:
            return
        try:
            results = self._call_all({key: argument for key, (argument, _) in batch.items()})
        except Exception as error:  # noqa: BLE001 - each thread raises it
            for _, future in batch.values():
                future.set_exception(error)
        else:
            for key, (_, future) in batch.items():
                future.set_result(results[key])
