"""No message about a setting shows a password, whatever shape the setting has."""

from urllib.parse import urlparse

import pytest

from coordination.kernel.settings.parser import SettingsError, parse_settings
from coordination.kernel.urls import redact

SECRET = "hunter2"
LOCATIONS = [
    f"redis://shop:{SECRET}@host/1",
    f"redis://host/1?password={SECRET}",
    f"redis://host/1?password=a@{SECRET}",
    f"redis://:a@b/{SECRET}?{SECRET}#{SECRET}@host/1",
    f"redis://:{SECRET}",
    f":{SECRET}@host.example:6379",
    f"host.example:6380,password={SECRET},ssl=True",
]
STORE = {"BACKEND": "redis", "LOCATION": "redis://host/1"}


def misplaced(url):
    stores = [
        f"x{url}",
        [url, url],
        ("host", 6379, SECRET),
        {"BACKEND": url},
        {"BACKEND": "redis", url: url},
        {"BACKEND": "redis", "LOCATION": f"x{url}"},
        {"BACKEND": "zookeeper", "LOCATION": f"zk://{url}"},
        {"BACKEND": "database", "USING": {"PASSWORD": SECRET}},
        STORE | {"OPTIONS": [("PASSWORD", SECRET)]},
        STORE | {"OPTIONS": url},
        *(
            STORE | {"LOCATION": shaped}
            for shaped in ([url, url], {url}, url.encode(), urlparse(url), {"password": SECRET})
        ),
    ]
    return [
        url,
        *({"STORES": {"redis": store}} for store in stores),
        *({"STORES": shaped} for shaped in (url, [url], [{"LOCATION": url}], {url: STORE})),
        {"DEFAULT": url},
        {"NODE": url},
        {"LOCKS": {"TTL": url}},
        {"LOCKS": {"TTL": [url, url]}},
        {"QUEUES": {"MAX_ATTEMPTS": url}},
        {"FAILPOINTS": url},
        {"PEERS": {"shop": {url: "short"}}},
        {"HTTP_PARTICIPANTS": {url: "stock.*"}},
        {"ROUTES": [("lock", url)]},
        {"TRANSACTIONS": {"MAILBOX": url}},
        {"CONSENSUS": {"ACCEPTORS": [url]}},
        {"CONSENSUS": {"ACCEPTORS": [{"LOCATION": url}]}},
        {"HTTP_PARTICIPANTS": {"stock.*": url}},
    ]


@pytest.mark.parametrize("url", LOCATIONS)
def test_setting_of_the_wrong_shape_is_reported_without_its_password(url):
    for raw in misplaced(url):
        with pytest.raises(SettingsError) as caught:
            parse_settings(raw)
        assert SECRET not in str(caught.value)


@pytest.mark.parametrize(
    ("location", "shown"),
    [
        (f"redis://shop:a@{SECRET}@[::1]:6379/1?ssl=1", "redis://[::1]:6379/1"),
        (f"unix://:{SECRET}@/run/redis.sock", "unix:///run/redis.sock"),
        ("one:2181, two:2181/shop", "one:2181, two:2181/shop"),
        (f"redis://:a?{SECRET}@host", "redis://…"),
    ],
)
def test_redacted_location_still_names_the_server_where_that_is_certain(location, shown):
    assert redact(location) == shown
