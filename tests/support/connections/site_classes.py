"""A site's own classes for django-redis and redis-py, which note what they are asked to do."""

import redis
from django_redis.pool import ConnectionFactory, SentinelConnectionFactory

calls = []


class Passwords(redis.CredentialProvider):
    current = "first"

    def get_credentials(self):
        return "shop", self.current


class NotingFactory:
    def connect(self, url):
        calls.append("factory")
        return super().connect(url)


class Factory(NotingFactory, ConnectionFactory):
    def make_connection_params(self, url):
        login = self.options.get("SHOP_LOGIN", {})
        return super().make_connection_params(url) | login


class SentinelFactory(NotingFactory, SentinelConnectionFactory):
    pass


class ClusterFactory(ConnectionFactory):
    def connect(self, url):
        calls.append("factory")
        return redis.RedisCluster.from_url(url)


class BrokenFactory(ConnectionFactory):
    def connect(self, url):
        raise RuntimeError(f"the vault rejects {url}")


class Pool(redis.BlockingConnectionPool):
    def get_connection(self, *args, **kwargs):
        calls.append("get_connection")
        return super().get_connection(*args, **kwargs)

    def release(self, connection):
        calls.append("release")
        super().release(connection)


class NotingConnection:
    def _connect(self):
        calls.append("connect")
        return super()._connect()


class Connection(NotingConnection, redis.Connection):
    pass


class TLSConnection(NotingConnection, redis.SSLConnection):
    pass


class FailingConnection(redis.Connection):
    def _connect(self):
        raise RuntimeError(f"the tunnel rejects {self.password}")


class TracingConnection(redis.Connection):
    def send_packed_command(self, *args, **kwargs):
        return super().send_packed_command(*args, **kwargs)


class TracingClient(redis.Redis):
    def execute_command(self, *args, **options):
        return super().execute_command(*args, **options)


class MappingSentinelPool(redis.SentinelConnectionPool):
    def get_master_address(self):
        return "127.0.0.1", super().get_master_address()[1]
