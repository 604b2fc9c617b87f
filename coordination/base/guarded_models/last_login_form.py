"""Keeps a user's form from undoing a login that happened while the form was open."""

from typing import Any

from coordination.base.guarded_models.user_saves import LAST_LOGIN, is_user


class LastLoginFormMixin:
    """Saves a displayed `last_login` only if it was edited, because a login causes no conflict."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        form: Any = self
        self._shows_last_login = is_user(type(form.instance)) and LAST_LOGIN in form.fields
        if self._shows_last_login:
            form.fields[LAST_LOGIN].show_hidden_initial = True
            self._stored_last_login = form.instance.last_login

    def _post_clean(self) -> None:
        own: Any = super()
        form: Any = self
        own._post_clean()
        if self._shows_last_login and LAST_LOGIN not in form.changed_data:
            form.instance.last_login = self._stored_last_login
