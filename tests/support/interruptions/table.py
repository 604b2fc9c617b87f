"""The form of the table: a scene sets a store up, and a row names a call and its effect."""

import inspect
import secrets
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

#: Stands for any result, and for a state that no rule fixes.
ANY = object()
ACTOR = {"actor": "ada", "reason": "to interrupt it"}


class Scene:
    """New objects in a store, for one call.

    A subclass sets `label`, `stores` and `before`, and defines `set_up`, `state` and `go_on`.
    """

    label: str
    """The start of its rows' ids. If it names a public class, the rows cover its methods."""
    stores: tuple[str, ...]
    before: object
    """What `state` returns before the call."""
    subject_class = None
    """The class of `self.subject`, on which a call is looked up if the scene does not define it."""
    is_role = False
    """Whether the calls are passes of a background role, which logs errors and tries again."""
    needs_empty_store = False
    """Whether the calls would also work through the objects that other cells have left."""
    is_orm = False
    """Whether a statement that the database rejects raises Django's own error, as in the ORM."""
    has_own_deadline = False
    """Whether the call takes `deadline_s` as an argument. All other limits then stay long."""

    def __init__(self, world, deadline_s):
        self.world, self.using, self.deadline_s = world, world.using, deadline_s
        self.name = f"n{secrets.token_hex(6)}"
        self.result = None

    def set_up(self):
        raise NotImplementedError

    def state(self):
        """Read from the store what the calls can change."""
        raise NotImplementedError

    def go_on(self):
        """Use the same objects as a second caller. It is repeated until it raises no error."""
        raise NotImplementedError

    def recover(self):
        """Do one pass of the roles that finish an interrupted call. Return whether it is over."""
        return True

    def is_undecided(self):
        """Return whether another process could still commit the call."""
        return False

    def close(self):
        """Stop what would go on sending requests."""


@dataclass(frozen=True)
class Row:
    scene: type[Scene]
    method: str
    args: tuple = ()
    kwargs: dict = field(default_factory=dict)
    """A function among these or `args` is called with the scene."""
    after: object = ANY
    """The state after a call that returned. By default, the call changes nothing."""
    returns: object = ANY
    """The result, or a function that accepts it."""
    midway: tuple = ()
    """Other states that an unknown outcome may leave, if the call is not atomic."""
    if_failed: object = ANY
    """The state after any error, if the call promises one."""
    if_interrupted: object = ANY
    """The same after a cancellation or a signal."""
    raises: tuple = ()
    """Errors without `applied` that the call may raise. They count as an unknown outcome."""
    given: Callable | None = None
    """Further set-up, which gets the scene."""
    covers: str = ""
    """The public calls that a method of the scene makes."""
    only: tuple[str, ...] = ()
    """The stores, if not all those of the scene."""
    is_cold: bool = False
    """Whether the call has to connect first."""

    @property
    def id(self):
        return f"{self.scene.label}.{self.method}{'.cold' * self.is_cold}"

    @property
    def stores(self):
        return self.only or self.scene.stores

    @property
    def is_async(self):
        owner = self.scene if hasattr(self.scene, self.method) else self.scene.subject_class
        return inspect.iscoroutinefunction(getattr(owner, self.method))

    @property
    def final(self):
        return self.scene.before if self.after is ANY else self.after

    def bind(self, scene):
        """Return the call, without arguments."""
        method = getattr(scene if hasattr(self.scene, self.method) else scene.subject, self.method)

        def value(each):
            return each(scene) if inspect.isfunction(each) else each

        kwargs = {name: value(each) for name, each in self.kwargs.items()}
        return partial(method, *map(value, self.args), **kwargs)


def rows(scene, methods, *args, **fields):
    """Return a row for each of the space-separated `methods`. `Row` describes the fields."""
    return [Row(scene, method, args, **fields) for method in methods.split()]
