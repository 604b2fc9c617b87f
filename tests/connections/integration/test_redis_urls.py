"""URLs that redis-py or Celery accept work, or are rejected by name."""

from contextlib import closing

import pytest
import redis

from coordination.connections.redis.store import RedisStore
from coordination.exceptions import InvalidArgument, StoreUnavailable
from coordination.health.doctor import redis as redis_probe
from tests.support.connections.own_redis import as_only_store

pytestmark = pytest.mark.cases(oldest=1)


class Tokens(redis.CredentialProvider):
    current = "first"

    def get_credentials(self):
        return "orders", self.current.strip()


def reply(url, *command):
    """Return the reply to a command, after a Pub/Sub round trip."""
    with closing(RedisStore("redis", url)) as store, closing(store.subscribe("c")) as subscription:
        store.call("PUBLISH", "c", "é")
        assert subscription.message(10) == "é".encode()
        return store.call(*command)


def test_options_of_pools_and_parsers_do_not_change_replies(own_redis):
    for query in (
        "max_connections=50",
        "timeout=5&socket_timeout=1&socket_connect_timeout=1&health_check_interval=1",
        "decode_responses=True&encoding=latin-1&protocol=3",
        "retry_on_timeout=true&retry_on_error=x&socket_keepalive=yes",
    ):
        assert reply(f"{own_redis.url}?{query}", "ECHO", "é") == "é".encode()


def test_user_without_a_password_is_not_the_default_user(own_redis):
    with own_redis.client() as client:
        client.execute_command("ACL", "SETUSER", "orders", "on", "nopass", "~*", "&*", "+@all")

    assert reply(own_redis.url.replace("//", "//orders@"), "ACL", "WHOAMI") == b"orders"


def test_client_name_is_set_where_the_account_may_set_it(own_redis):
    url = f"{own_redis.url}?client_name=shop"
    assert reply(url, "CLIENT", "GETNAME") == b"shop"

    with own_redis.client() as client:
        client.execute_command("ACL", "SETUSER", "default", "-client")
    assert reply(url, "PING") == b"PONG"


def test_each_new_connection_asks_the_credential_provider(own_redis, monkeypatch):
    url = f"{own_redis.url}?credential_provider={__name__}.Tokens"
    with own_redis.client() as client, closing(RedisStore("redis", url)) as store:
        client.execute_command("ACL", "SETUSER", "orders", "on", ">first", "~*", "&*", "+@all")
        assert store.call("ACL", "WHOAMI") == b"orders"

        client.execute_command("ACL", "SETUSER", "orders", "resetpass", ">second")
        monkeypatch.setattr(Tokens, "current", "second")
        store.close()
        assert store.call("ACL", "WHOAMI") == b"orders"

        monkeypatch.setattr(Tokens, "current", None)
        store.close()
        with pytest.raises(StoreUnavailable, match="credential provider raised AttributeError"):
            store.call("PING")


def test_celerys_spelling_of_ssl_cert_reqs_is_applied(tls_url):
    untrusted = tls_url.partition("?")[0]

    assert reply(f"{tls_url}&ssl_cert_reqs=CERT_REQUIRED", "PING") == b"PONG"
    assert reply(f"{untrusted}?ssl_cert_reqs=CERT_NONE", "PING") == b"PONG"
    with pytest.raises(StoreUnavailable, match="CERTIFICATE_VERIFY_FAILED"):
        RedisStore("redis", f"{untrusted}?ssl_cert_reqs=CERT_REQUIRED").call("PING")


@pytest.mark.parametrize(
    ("url", "named"),
    [
        ("rediss://h/1?ssl_cert_reqs=always", "'ssl_cert_reqs' must be"),
        ("rediss://h/1?ssl_validate_ocsp=true", "'ssl_validate_ocsp'"),
        ("rediss://h/1?ssl_keyfile=key.pem", "'ssl_certfile'"),
        ("redis://h/1?ssl_cert_reqs=required", "rediss://"),
        ("redis://h/1?ssl=true", "rediss://"),
        ("redis://h/1?max_connections=many", "'max_connections'"),
        ("redis://h/1?credential_provider=no.such.Class", "'credential_provider'"),
        ("redis://h/1?credential_provider=builtins.dict", "'credential_provider'"),
        ("redis+sentinel://h/orders?sentinel_colour=red", "'colour'"),
    ],
)
def test_unusable_option_is_rejected_by_name(url, named):
    with pytest.raises(InvalidArgument, match=named):
        RedisStore("redis", url)


@pytest.mark.parametrize("scheme", ["redis", "redis+sentinel", "unix"])
@pytest.mark.parametrize(
    "password",
    ["hunter/2", "hunter?2", "hunter#2", "12/hunter", "12?hunter=2", "a@hunter/2", "a@b#hunter"],
)
def test_password_that_is_not_percent_encoded_is_rejected_and_not_shown(scheme, password):
    with pytest.raises(InvalidArgument) as caught:
        RedisStore("redis", f"{scheme}://shop:{password}@host/1")

    assert "hunter" not in str(caught.value)


@pytest.mark.parametrize(
    ("command", "check"),
    [
        (("ACL", "SETUSER", "default", "resetkeys", "~shop:*"), "concord.E153"),
        (("ACL", "SETUSER", "default", "-@scripting"), "concord.E153"),
        (("REPLICAOF", "127.0.0.1", "1"), "concord.E154"),
    ],
)
def test_doctor_reports_a_server_that_answers_but_cannot_serve(own_redis, settings, command, check):
    as_only_store(own_redis, settings)
    with own_redis.client() as client:
        client.execute_command(*command)

    assert check in [message.id for message in redis_probe.probe("redis").messages]
