"""How the code of a page is found. A block that the parser missed would go untested."""

import pytest

from tests.support.docs.blocks import Block, parse_page

PAGE = """# Title
<!-- databases: shop -->

1. In a list:

   <!-- raises: KeyError -->
   ```python
   a = 1
   ```

```console
$ ls
```

<!-- hidden
b = 2

c = 3
-->
<!-- hidden: d = 4 -->
"""


def test_visible_and_hidden_blocks_keep_their_order_and_lines():
    page = parse_page(PAGE)

    assert page.databases == ["default", "shop"]
    assert page.blocks == [
        Block(8, "a = 1\n", "raises", "KeyError"),
        Block(16, "b = 2\n\nc = 3\n"),
        Block(20, "d = 4"),
    ]


def test_file_comments_divide_a_block():
    source = "a\n# settings.py\nb\n# shop/migrations/0002_x.py\nc\n# shop/tests.py, too\nd\n"

    found = [(section.kind, section.line) for section in Block(1, source).sections]

    assert found == [("code", 1), ("settings", 2), ("migration", 4), ("tests", 6)]


def test_addresses_are_replaced():
    block = Block(1, '"redis://:pw@host:6379/1", "amqp://mq//", "zk1:2181,zk2:2181/app"')

    replaced = block.with_addresses({"redis": "R", "rabbitmq": "Q", "zookeeper": "Z"})

    assert replaced.source == '"R/1", "Q", "Z/app"'


@pytest.mark.parametrize(
    "text",
    [
        "<!-- not-run -->\n```python\na\n```",
        "<!-- check-only -->\n\nText.\n\n```python\na\n```",
        "<!-- check-only -->",
        "<!-- hiden: assert False -->",
    ],
)
def test_wrong_directive_is_an_error(text):
    with pytest.raises(ValueError, match=r"line|end of page"):
        parse_page(text)
