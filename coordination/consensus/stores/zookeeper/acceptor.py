"""A Paxos acceptor in ZooKeeper. It runs `core.acceptor` locally and writes with a version check.

    <root>/concord/consensus/seats/<incarnation>                     the identity node
    <root>/concord/consensus/cells/<incarnation>/<period>/<n>/<key>  a register's state

An incarnation is the random id that the acceptor gets each time it is initialized. The identity
node holds the acceptor's identity and the oldest retention period still kept (the floor).

Each request is one ZooKeeper transaction, which fails if the identity node or the register's node
has changed since it was read. It is therefore safe to decide from a follower's stale read, and a
delayed duplicate of a transaction has no effect. The whole ensemble is one acceptor.
"""

import json
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from coordination.connections.zookeeper.errors import ZooKeeperRefused
from coordination.connections.zookeeper.pending_replies import PendingRequests
from coordination.connections.zookeeper.requests import (
    CheckVersion,
    Create,
    Delete,
    GetData,
    Multi,
    Request,
    SetData,
    Stat,
    Step,
)
from coordination.connections.zookeeper.store import ZooKeeperStore
from coordination.consensus.core import acceptor as rule
from coordination.consensus.core.acceptor import AcceptorState
from coordination.consensus.core.messages import (
    AcceptorRequest,
    AcceptRequest,
    PrepareRequest,
    ReadRequest,
)
from coordination.consensus.core.types import (
    OPENING_BALLOT,
    AcceptedReply,
    AcceptedValue,
    AcceptorInfo,
    AcceptorReply,
    BallotNumber,
    Forgotten,
    NonVoterReply,
    PromiseReply,
    QuorumView,
    ReadReply,
    Register,
    RejectedReply,
    RequestStamp,
    ViewMismatchReply,
)
from coordination.consensus.stores.protocol import PendingAcceptorRequest
from coordination.consensus.stores.zookeeper.acceptor_identity import (
    AcceptorIdentity,
    DeadlineSender,
    IdentityNodes,
    VersionedIdentity,
)
from coordination.consensus.stores.zookeeper.register_tree import (
    RegisterTree,
    SendRequests,
    children,
    make_parents,
)

CACHE_SIZE = 1_000
"""The number of registers for which this process caches the state that it last wrote."""


class _RegisterNode(NamedTuple):
    """A register's Paxos state and the version of its znode (None if there is no znode)."""

    state: AcceptorState
    version: int | None


MISSING_NODE = _RegisterNode(AcceptorState(), None)


class ZooKeeperAcceptor:
    """A ZooKeeper ensemble that implements the `Acceptor` protocol."""

    def __init__(self, store: ZooKeeperStore) -> None:
        self.alias = store.alias
        self._store = store
        top = f"{store.root}/concord/consensus"
        self._top = f"{top}/cells"
        self._identity = IdentityNodes(top)
        self._cache: dict[str, _RegisterNode] = {}

    def request(
        self, stamp: RequestStamp, messages: Sequence[AcceptorRequest], *, deadline_ms: int
    ) -> list[AcceptorReply]:
        """Handle the Paxos requests one at a time, and return their replies.

        This is the blocking fallback. Most requests go through the faster `start_request`.
        """
        send = self._with_deadline(deadline_ms)
        return [
            self._read(stamp, message.register, send)
            if isinstance(message, ReadRequest)
            else self._write(stamp, message, send)
            for message in messages
        ]

    def start_request(
        self,
        stamp: RequestStamp,
        messages: Sequence[AcceptorRequest],
        *,
        notify: Callable[[], None],
    ) -> PendingAcceptorRequest | None:
        """Send the Paxos requests without waiting, and without first reading from ZooKeeper.

        The requests rely on this process's cached copy of the acceptor's identity and register
        states. Version checks detect a stale copy. Return None, and send nothing, if the identity
        is not cached, a request would be rejected, or there is no connection.
        """
        read = self._identity.cached
        if read is None or any(_rejection(read, stamp, each.register) for each in messages):
            return None
        tree, plans = self._tree(read), list[_PlannedRequest]()
        for message in messages:
            plan = self._plan(message, tree, read.check)
            if plan is None:
                return None
            plans.append(plan)
        requests = [request for plan in plans for request in plan.requests]
        sent = self._store.begin(*requests, on_reply=notify)
        return None if sent is None else _PendingZooKeeperRequest(self, sent, plans)

    def _plan(
        self, message: AcceptorRequest, tree: RegisterTree, check: CheckVersion
    ) -> _PlannedRequest | None:
        """Build the ZooKeeper requests for one Paxos request, without reading the register first.

        This assumes that the register is in its cached state or is new. Return None if the acceptor
        would reject the ballot.
        """
        path = tree.path(message.register)
        if isinstance(message, ReadRequest):
            return _PlannedRequest(path, (Multi((check,)), GetData(path)), None, None)
        node = self._cache.get(path, MISSING_NODE)
        after, reply = _apply_rule(message, node.state)
        if isinstance(reply, RejectedReply):
            return None
        requests = (Multi((check, _write_step(path, after, node))),)
        return _PlannedRequest(path, requests, reply, after)

    def cache_state(self, path: str, state: AcceptorState, written: Stat | str) -> None:
        """Remember the Paxos state that was just written to the register at `path`.

        The next request for that register then need not read it from ZooKeeper first. `written` is
        the result of the write: a Stat, or the path of a new node.
        """
        if len(self._cache) >= CACHE_SIZE:
            self._cache.clear()
        self._cache[path] = _RegisterNode(
            state, written.version if isinstance(written, Stat) else 0
        )

    def invalidate_cache(self, path: str) -> None:
        """Drop the cached state of the register at `path`, and the acceptor's cached identity.

        This is called after a failed version check, which means that at least one of the two is
        stale.
        """
        self._cache.pop(path, None)
        self._identity.cached = None

    def _read(self, stamp: RequestStamp, register: Register, send: DeadlineSender) -> AcceptorReply:
        """Read one register, and return the acceptor's reply: its accepted value, or a rejection.

        A ZooKeeper follower can serve stale reads. The read is therefore sent after a version check
        on the node that stores the acceptor's identity, which makes ZooKeeper order the read after
        all earlier writes.
        """
        while True:
            read = self._identity.read(send)
            rejection = _rejection(read, stamp, register)
            if read is None or rejection is not None:
                return self._reject(rejection)
            checked, response = send(Multi((read.check,)), GetData(self._tree(read).path(register)))
            if not isinstance(checked, ZooKeeperRefused):
                return ReadReply(_decode_node(response).state.accepted)
            self._identity.cached = None

    def read_info(self, *, deadline_ms: int) -> AcceptorInfo:
        self._identity.cached = None
        read = self._identity.read(self._with_deadline(deadline_ms))
        if read is None:
            return AcceptorInfo("", None, 0)
        identity = read.identity
        return AcceptorInfo(identity.incarnation, QuorumView.parse(identity.view), identity.floor)

    def initialize(self, incarnation: str, view: QuorumView, *, deadline_ms: int) -> bool:
        send = self._with_deadline(deadline_ms)
        self._identity.cached = None
        if self._identity.read(send) is not None:
            return False
        # Any registers that remain were written before the acceptor lost its identity.
        self._clear(send)
        identity = AcceptorIdentity(
            incarnation=incarnation, version=view.version, view=view.to_json()
        )
        return self._identity.create(identity, send)

    def install_view(self, incarnation: str, view: QuorumView, *, deadline_ms: int) -> None:
        def newer(identity: AcceptorIdentity) -> AcceptorIdentity:
            if view.version <= identity.version:
                return identity
            return replace(identity, version=view.version, view=view.to_json())

        self._identity.update(incarnation, newer, self._with_deadline(deadline_ms))

    def raise_floor(self, incarnation: str, period: int, *, deadline_ms: int) -> None:
        send = self._with_deadline(deadline_ms)

        def raised(identity: AcceptorIdentity) -> AcceptorIdentity:
            return replace(identity, floor=max(identity.floor, period))

        if self._identity.update(incarnation, raised, send):
            tree = self._tree_of(incarnation)
            for old in tree.periods(send):
                if old < period:
                    tree.remove(old, send)

    def wipe(self, *, deadline_ms: int) -> None:
        send = self._with_deadline(deadline_ms)
        self._identity.remove(send)
        self._clear(send)

    def keys(self, *, deadline_ms: int) -> Iterator[tuple[int, str]]:
        """Yield every register that has Paxos state here, even without an accepted value."""

        def send(*requests: Any) -> list[Any]:
            return self._store.execute(*requests, deadline_ms=deadline_ms)

        self._identity.cached = None
        if (read := self._identity.read(send)) is not None:
            yield from self._tree(read).keys(send)

    def _tree(self, read: VersionedIdentity) -> RegisterTree:
        return self._tree_of(read.identity.incarnation)

    def _tree_of(self, incarnation: str) -> RegisterTree:
        """Return the tree of ZooKeeper nodes that holds the registers for this acceptor id.

        The acceptor gets a new id (`incarnation`), and so a new tree, each time it is initialized.
        A delayed request that carries an old id therefore cannot change the current registers.
        """
        return RegisterTree(f"{self._top}/{incarnation}")

    def _write(
        self, stamp: RequestStamp, message: PrepareRequest | AcceptRequest, send: DeadlineSender
    ) -> AcceptorReply:
        # Skip the first read: a register's node usually does not exist yet at a prepare request or
        # at an accept request with ballot 0.
        node = (
            MISSING_NODE
            if isinstance(message, PrepareRequest) or message.ballot == OPENING_BALLOT
            else None
        )
        while True:
            read = self._identity.read(send)
            rejection = _rejection(read, stamp, message.register)
            if read is None or rejection is not None:
                return self._reject(rejection)
            path = self._tree(read).path(message.register)
            node = node or self._read_node(path, send)
            after, reply = _apply_rule(message, node.state)
            if isinstance(reply, RejectedReply):
                return reply
            (result,) = send(Multi((read.check, _write_step(path, after, node))))
            if not isinstance(result, ZooKeeperRefused):
                self.cache_state(path, after, result[-1])
                return reply
            if result.index == 0:
                self._identity.cached = None
            elif result.error_code == "NoNode" and node.version is None:
                make_parents(path, send)
                continue
            node = None

    def _reject(self, rejection: AcceptorReply | None) -> AcceptorReply:
        # The cached identity may be stale, so the next request reads it again.
        self._identity.cached = None
        return rejection or NonVoterReply("it is not initialized")

    def _read_node(self, path: str, send: DeadlineSender) -> _RegisterNode:
        (response,) = send(GetData(path))
        return _decode_node(response)

    def _clear(self, send: SendRequests) -> None:
        for incarnation in children(self._top, send):
            tree = self._tree_of(incarnation)
            for period in tree.periods(send):
                tree.remove(period, send)
            send(Multi((Delete(tree.top),)))

    def _with_deadline(self, deadline_ms: int) -> DeadlineSender:
        return DeadlineSender(self._store, deadline_ms)


class _PlannedRequest(NamedTuple):
    """The ZooKeeper operations for one Paxos request, built from the register's cached state.

    The write succeeds only if the cached state is still current. In that case, `reply` is the
    acceptor's reply and `state` is the register's new state.
    """

    path: str
    requests: tuple[Request, ...]
    reply: AcceptorReply | None
    """The acceptor's reply if the write succeeds. None for a read, whose reply comes from the
    server.
    """
    state: AcceptorState | None


class _PendingZooKeeperRequest:
    """Paxos requests that were sent to a ZooKeeper acceptor and await their replies.

    Implements `PendingAcceptorRequest`.
    """

    has_unsent_data = False

    def __init__(
        self, acceptor: ZooKeeperAcceptor, sent: PendingRequests, plans: Sequence[_PlannedRequest]
    ) -> None:
        self._acceptor = acceptor
        self._sent = sent
        self._plans = plans
        self.advance = sent.advance

    def fileno(self) -> int:
        """Return -1, because there is no socket to poll.

        Instead, the thread of the ZooKeeper client (kazoo) reports replies through a callback.
        """
        return -1

    def replies(self) -> list[AcceptorReply] | None:
        """Return the acceptor's replies, or None if the caller must resend the requests.

        None means that a request relied on stale cached state. The batch's other writes stay in
        effect, and resending them returns the same replies.
        """
        replies: list[AcceptorReply] = []
        response = iter(self._sent.replies())
        is_stale = False
        for path, _, reply, state in self._plans:
            result = next(response)
            read = next(response) if reply is None else None
            if isinstance(result, ZooKeeperRefused):
                is_stale = True
                self._acceptor.invalidate_cache(path)
            elif reply is None or state is None:
                replies.append(ReadReply(_decode_node(read).state.accepted))
            else:
                self._acceptor.cache_state(path, state, result[-1])
                replies.append(reply)
        return None if is_stale else replies

    def abandon(self) -> None:
        """Do nothing, because the ZooKeeper store itself cleans up unanswered requests."""


def _rejection(
    read: VersionedIdentity | None, stamp: RequestStamp, register: Register
) -> AcceptorReply | None:
    """Return the acceptor's rejection of a Paxos request, or None if it can handle the request.

    The acceptor rejects if it is not initialized, if its id or membership version differs from
    `stamp`, or if the register was deleted.
    """
    if read is None:
        return NonVoterReply("it is not initialized")
    identity = read.identity
    if identity.incarnation != stamp.incarnation:
        return NonVoterReply("its incarnation does not match the view")
    if identity.version != stamp.version:
        return ViewMismatchReply(identity.version)
    if register.period < identity.floor:
        return Forgotten(identity.floor)
    return None


def _apply_rule(
    message: PrepareRequest | AcceptRequest, state: AcceptorState
) -> tuple[AcceptorState, PromiseReply | AcceptedReply | RejectedReply]:
    """Run the Paxos prepare or accept logic, and return the new state and the reply."""
    if isinstance(message, PrepareRequest):
        return rule.prepare(state, message.ballot)
    return rule.accept(state, message.ballot, message.value)


def _write_step(path: str, after: AcceptorState, node: _RegisterNode) -> Step:
    """Return the ZooKeeper operation that writes a register's new state, `after`.

    The operation fails if the register's node has changed since `node` was read.
    """
    if node.version is None:
        return Create(path=path, data=_encode_state(after))
    return SetData(path, _encode_state(after), node.version)


def _encode_state(state: AcceptorState) -> bytes:
    accepted = state.accepted
    return json.dumps(
        [
            str(state.promised),
            str(accepted.ballot) if accepted else None,
            accepted.value if accepted else None,
        ]
    ).encode()


def _decode_node(response: Any) -> _RegisterNode:
    if isinstance(response, ZooKeeperRefused):
        return MISSING_NODE
    data, stat = response
    promised, ballot, value = json.loads(data)
    accepted = None if ballot is None else AcceptedValue(BallotNumber.parse(ballot), value)
    return _RegisterNode(AcceptorState(BallotNumber.parse(promised), accepted), stat.version)
