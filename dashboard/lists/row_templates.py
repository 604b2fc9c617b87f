"""Defines the row of a live list once, in `columns/<list>.html`.

Django renders that template for the headers, for each row of the first paint, and once with a
`Placeholder` as `row`. The last result goes into a `<template>`, which `live/row_template.js` fills
in for each live row. So whatever does not depend on the row, such as a translation or a permission,
is ordinary template code. Whatever does is limited to:

- `{{ row.key }}`, where the key is one of the row's `to_json()` or of the item's `derived`;
- the filters that were passed to `allow_in_rows()`;
- `{% when %}` in place of `{% if %}`, and `{% widget %}`, both around whole elements or text.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any, NoReturn

from django.template import Context, Library, Node, NodeList, TemplateSyntaxError
from django.template.base import FilterExpression, Parser, Token
from django.utils.html import format_html

from ..event_log.freshness import Freshness

register = Library()


class Placeholder:
    """Stands for a value of a live row, and is rendered as `[[row.ready|thousands]]`."""

    def __init__(self, expression: str) -> None:
        self.expression = expression

    def __getitem__(self, key: str) -> Placeholder:
        return Placeholder(f"{self.expression}.{key}")

    def __str__(self) -> str:
        return f"[[{self.expression}]]"

    def _reject(self) -> NoReturn:
        raise TemplateSyntaxError(
            f"{self.expression} is known only in the browser, so Django cannot test it or loop "
            "over it. Use {% when %}, or the filter either or or_dash."
        )

    __bool__ = __iter__ = _reject


def allow_in_rows(library: Library, *names: str) -> None:
    """Leave these filters to the browser for a live row. `row_template.js` must have them too."""
    for name in names:
        library.filter(name, _deferring(name, library.filters[name]))


def _deferring(name: str, function: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(function)
    def apply(value: Any, *arguments: str) -> Any:
        if isinstance(value, Placeholder):
            call = ":".join((name, *arguments))
            return Placeholder(f"{value.expression}|{call}")
        return function(value, *arguments)

    return apply


@register.filter
def either(value: object, choices: str) -> str:
    """Return the text before the comma if the value is true, and else the text after it."""
    if_true, _comma, if_false = choices.partition(",")
    return if_true if value else if_false


@register.filter
def equals(value: object, text: str) -> bool:
    """Return whether the value is this text."""
    return value == text


@register.filter
def is_known(value: object) -> bool:
    """Return whether there is a value, which may be zero or empty."""
    return value is not None


@register.filter
def or_dash(value: object) -> object:
    """Replace None or an empty text with a dash."""
    return "\N{EN DASH}" if value in (None, "") else value


allow_in_rows(register, "either", "equals", "is_known", "or_dash")


@register.filter
def row_values(item: Any, freshness: Freshness) -> dict[str, Any]:
    """Return a list item as the `row` of the first paint."""
    return {**item.row.to_json(), **item.derived, "is_stale": freshness.is_stale}


@register.simple_tag
def row_placeholder() -> Placeholder:
    """Return the `row` with which the browser's template is rendered."""
    return Placeholder("row")


@register.tag("column")
class ColumnNode(Node):
    """`{% column HEADER [CLASSES] %}<td>…</td>{% endcolumn %}` pairs a header with its cell.

    The header is one of `sorts`, or a label. It is rendered if `row` is None.
    """

    def __init__(self, parser: Parser, token: Token) -> None:
        self._header, *self._classes = _arguments(parser, token, most=2)
        self.nodelist = parser.parse(("endcolumn",))
        parser.delete_first_token()

    def render(self, context: Context) -> str:
        if context["row"] is not None:
            return self.nodelist.render(context).strip()
        header: str = self._header.resolve(context)
        if header in context["sorts"].values():
            return header
        classes = self._classes[0].resolve(context) if self._classes else ""
        return format_html('<th scope="col" class="{}">{}</th>', classes, header)


@register.tag("when")
class WhenNode(Node):
    """`{% when VALUE %}…{% else %}…{% endwhen %}` tests a row's value, also in the browser."""

    def __init__(self, parser: Parser, token: Token) -> None:
        (self._condition,) = _arguments(parser, token, most=1)
        self._if_true = parser.parse(("else", "endwhen"))
        self._if_false = NodeList()
        if parser.next_token().contents == "else":
            self._if_false = parser.parse(("endwhen",))
            parser.delete_first_token()

    def render(self, context: Context) -> str:
        value = self._condition.resolve(context)
        if not isinstance(value, Placeholder):
            return (self._if_true if value else self._if_false).render(context)
        return format_html(
            '<template data-when="{0}">{1}</template><template data-unless="{0}">{2}</template>',
            value.expression,
            self._if_true.render(context),
            self._if_false.render(context),
        )


@register.tag("widget")
class WidgetNode(Node):
    """`{% widget NAME %}…{% endwidget %}` places a script's component, such as a badge or a chart.

    The content is its first paint, and may use `item`.
    """

    def __init__(self, parser: Parser, token: Token) -> None:
        (self._name,) = _arguments(parser, token, most=1)
        self.nodelist = parser.parse(("endwidget",))
        parser.delete_first_token()

    def render(self, context: Context) -> str:
        if not isinstance(context["row"], Placeholder):
            return self.nodelist.render(context)
        return format_html('<template data-widget="{}"></template>', self._name.resolve(context))


def _arguments(parser: Parser, token: Token, *, most: int) -> list[FilterExpression]:
    _name, *arguments = token.split_contents()
    if not 1 <= len(arguments) <= most:
        raise TemplateSyntaxError(
            f"{{% {token.contents} %}} needs at least 1 and at most {most} values, and takes no "
            "operators. Compute the value in the row's data."
        )
    return [parser.compile_filter(argument) for argument in arguments]
