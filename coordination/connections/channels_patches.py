"""Every monkeypatch that Concord applies to Channels. This module does not import that library."""

from collections.abc import Awaitable, Callable
from functools import cache, partial, wraps
from typing import Any

from coordination.runtime.patches import python_patches


@cache
def before_each_event(note: Callable[[], None]) -> None:
    """Call `note()` when a connection begins and before a consumer handles a message, permanently.

    Channels sends no signal for either. A connection's middleware runs before its consumer, and
    `CookieMiddleware` precedes the reading of a session also in a project without the router.
    """

    def noting(handle: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
        @wraps(handle)
        async def wrapper(*args: Any, **kwargs: Any) -> Any:
            note()
            return await handle(*args, **kwargs)

        return wrapper

    def patch_application(name: str, module: Any) -> None:
        application = getattr(module, name)
        application.__call__ = noting(application.__call__)

    def patch_consumers(module: Any) -> None:
        # Not `dispatch` itself, which a consumer may override.
        serve = module.await_many_dispatch
        module.await_many_dispatch = lambda sources, dispatch: serve(sources, noting(dispatch))

    after_import = python_patches.after_import
    after_import("channels.routing", partial(patch_application, "ProtocolTypeRouter"))
    after_import("channels.sessions", partial(patch_application, "CookieMiddleware"))
    after_import("channels.consumer", patch_consumers)
