"""Each usual form of a server's URL gives the right settings."""

import ssl

import pytest
from django.core.exceptions import ImproperlyConfigured
from kombu import Connection

from config.server_urls import (
    celery_rabbitmq,
    celery_redis,
    django_database,
    read_url,
    redis_database,
)


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("redis://host", "redis://host/2"),
        ("redis://host/", "redis://host/2"),
        ("redis://host/0/", "redis://host/2"),
        ("redis://host?db=5", "redis://host/2"),
        ("redis://me:a%2Fb@[::1]:7/0", "redis://me:a%2Fb@[::1]:7/2"),
        ("rediss://host?ssl_ca_certs=/a/b", "rediss://host/2?ssl_ca_certs=/a/b"),
        ("unix:///run/redis.sock?db=0", "unix:///run/redis.sock?db=2"),
        ("redis+sentinel://a,[::1]:7/main", "redis+sentinel://a,[::1]:7/main/2"),
    ],
)
def test_only_the_database_number_changes(url, expected):
    assert redis_database(url, 2) == expected


@pytest.mark.parametrize(
    ("rest", "host", "port", "name"),
    [
        ("host/shop/", "host", "", "shop"),
        ("host:7?sslmode=require", "host", 7, "me"),
        ("[::1]:7/shop", "::1", 7, "shop"),
        ("one,[::1]:7/shop", "one,::1", ",7", "shop"),
        ("%2Frun%2FPg/shop", "/run/Pg", "", "shop"),
        ("//run/Pg/shop", "/run/Pg", "", "shop"),
    ],
)
def test_database_url_is_read_as_by_libpq(rest, host, port, name):
    entry = django_database(f"postgres://me:a%2F+b@{rest}")

    assert [entry[key] for key in ("HOST", "PORT", "NAME", "PASSWORD")] == [
        host,
        port,
        name,
        "a/+b",
    ]


def test_celery_gets_no_option_that_it_would_reject():
    server = celery_redis("rediss://[::1]/3?password=a;b&socket_timeout=1&ssl_cert_reqs=none")
    broker = Connection(server.url, ssl=server.use_ssl)

    assert (broker.hostname, broker.password, broker.virtual_host) == ("::1", "a;b", "3")
    assert broker.ssl == {"ssl_cert_reqs": ssl.CERT_NONE, "ssl_check_hostname": False}


def test_rabbitmq_urls_for_failover_are_kept():
    assert len(Connection(celery_rabbitmq("amqp://one;pyamqp://two").url).alt) == 2


def test_separate_password_is_escaped(monkeypatch):
    monkeypatch.setenv("SOME_PASSWORD", "a/b@c")

    assert read_url("SOME_URL", str, "amqp://me@host//") == "amqp://me:a%2Fb%40c@host//"
    assert read_url("SOME_URL", str, "amqp://me:own@host") == "amqp://me:own@host"


@pytest.mark.parametrize(
    ("parse", "url"),
    [
        (celery_redis, "redis://:hunter2/x@host/0"),
        (celery_redis, "http://:hunter2@host"),
        (celery_rabbitmq, "amqps://me:hunter2@one;amqp://two"),
        (django_database, "postgres://me:hunter2/x@host/shop"),
    ],
)
def test_error_names_the_variable_without_the_password(parse, url):
    with pytest.raises(ImproperlyConfigured, match="SOME_URL") as error:
        read_url("SOME_URL", parse, url)

    assert "hunter2" not in str(error.value)
