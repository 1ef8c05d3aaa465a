"""Sends messages and asks for replies.

In a child, each event loop has its own connection to the node. Blocking calls and HTTP connections share one background thread.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import os
import ssl
import threading
import weakref
from collections.abc import Awaitable, Coroutine, Iterable, Mapping, Sequence
from typing import Any, TypeVar

from ._content import MAX_PAYLOAD, Duration, Fields, NewMessage, Reply, mailbox_path, milliseconds
from ._errors import Error
from ._http_api import HttpApi
from ._http_connections import Endpoint
from ._node_socket import NodeSocket

T = TypeVar("T")
NodeSockets = dict[tuple[int, asyncio.AbstractEventLoop], NodeSocket]
# `send_many` cuts its messages into batches of this many, or of MAX_PAYLOAD bytes. Workers can begin after the first one.
BATCH = 1000


class Client:
    """The way to one cluster. Any thread and any event loop may use it, also after a fork.

    `urls` are the HTTP addresses of some nodes. Without them, the client reads PANDO_URLS and PANDO_TOKEN. If those are not set
    either, it must run in a child, and uses the node of that child. `tls` holds the CA and perhaps a client certificate.
    `server_name` is the name in the certificate of the nodes, if that is not the host of the address.
    """

    def __init__(
        self,
        urls: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        tls: ssl.SSLContext | None = None,
        server_name: str | None = None,
    ) -> None:
        self._urls, self._token, self._tls, self._server_name = urls, token, tls, server_name
        # By process id. After a fork the entry of the parent stays, because dropping it would disturb the parent's sockets.
        self._http_apis: dict[int, HttpApi] = {}
        self._node_sockets: NodeSockets = {}
        weakref.finalize(self, _close, self._node_sockets)
        if urls is not None:
            self._endpoints(urls)  # A mistake shows at once.

    async def send(
        self,
        to: str,
        payload: object = None,
        *,
        key: str | None = None,
        id: str | None = None,
        headers: Mapping[str, str] | None = None,
        delay: Duration = 0,
        expires: Duration | None = None,
        timeout: Duration = 30,
    ) -> str:
        """Sends a message, and returns its id once a majority of the voters has stored it."""
        message = NewMessage(payload, key=key, id=id, headers=headers, expires=expires)
        return (await self.send_many(to, [message], delay=delay, timeout=timeout))[0]

    def send_blocking(
        self,
        to: str,
        payload: object = None,
        *,
        key: str | None = None,
        id: str | None = None,
        headers: Mapping[str, str] | None = None,
        delay: Duration = 0,
        expires: Duration | None = None,
        timeout: Duration = 30,
    ) -> str:
        """Like `send`, for code that is not async."""
        message = NewMessage(payload, key=key, id=id, headers=headers, expires=expires)
        return self.send_many_blocking(to, [message], delay=delay, timeout=timeout)[0]

    async def send_many(self, to: str, messages: Iterable[object], *, delay: Duration = 0, timeout: Duration = 30) -> list[str]:
        """Sends payloads or NewMessages in order, and returns their ids. Each batch of up to 1,000 has its own timeout."""
        return await self._run(self._send(to, _batches(messages), delay, timeout))

    def send_many_blocking(self, to: str, messages: Iterable[object], *, delay: Duration = 0, timeout: Duration = 30) -> list[str]:
        """Like `send_many`, for code that is not async."""
        return _wait(self._send(to, _batches(messages), delay, timeout))

    async def ask(
        self,
        to: str,
        payload: object = None,
        *,
        key: str | None = None,
        id: str | None = None,
        headers: Mapping[str, str] | None = None,
        expires: Duration | None = None,
        timeout: Duration = 30,
    ) -> Reply:
        """Sends a message, and waits for the reply of its handler."""
        message = NewMessage(payload, key=key, id=id, headers=headers, expires=expires)
        return await self._run(self._ask(to, message._fields, timeout))

    def ask_blocking(
        self,
        to: str,
        payload: object = None,
        *,
        key: str | None = None,
        id: str | None = None,
        headers: Mapping[str, str] | None = None,
        expires: Duration | None = None,
        timeout: Duration = 30,
    ) -> Reply:
        """Like `ask`, for code that is not async."""
        message = NewMessage(payload, key=key, id=id, headers=headers, expires=expires)
        return _wait(self._ask(to, message._fields, timeout))

    def close(self) -> None:
        """Closes the connections. A later call opens new ones."""
        if http_api := self._http_apis.pop(os.getpid(), None):
            _wait(http_api.close())
        _close(self._node_sockets)

    def _addresses(self) -> str | Sequence[str] | None:
        return self._urls or os.environ.get("PANDO_URLS")

    def _run(self, call: Coroutine[Any, Any, T]) -> Awaitable[T]:
        return asyncio.wrap_future(_submit(call)) if self._addresses() else call

    async def _send(self, to: str, batches: list[list[Fields]], delay: Duration, timeout: Duration) -> list[str]:
        to, delay_ms, seconds = mailbox_path(to), milliseconds("delay", delay), _seconds(timeout)
        ids: list[str] = []
        for batch in batches:
            try:
                ids += await self._transport().send(to, batch, delay_ms, seconds)
            except Error as error:
                error.id, error.accepted = batch[0].get("id") if len(batch) == 1 else None, len(ids)
                raise
        return ids

    async def _ask(self, to: str, message: Fields, timeout: Duration) -> Reply:
        try:
            return await self._transport().ask(mailbox_path(to), message, _seconds(timeout))
        except Error as error:
            error.id = message.get("id")
            raise

    def _transport(self) -> HttpApi | NodeSocket:
        pid = os.getpid()
        if urls := self._addresses():
            if pid not in self._http_apis:
                # The token in the environment belongs to the addresses in the environment, and must not go to others.
                token = self._token or (None if self._urls else os.environ.get("PANDO_TOKEN"))
                self._http_apis[pid] = HttpApi(self._endpoints(urls), token and token.strip())
            return self._http_apis[pid]
        place = pid, asyncio.get_running_loop()
        if not (node_socket := self._node_sockets.get(place)):
            _close(self._node_sockets, only_abandoned=True)
            node_socket = self._node_sockets[place] = self._new_node_socket()
        return node_socket

    def _new_node_socket(self) -> NodeSocket:
        if self._token or self._tls or self._server_name:
            raise Error("the client has credentials but no addresses: pass urls, or set PANDO_URLS")
        if address := os.environ.get("PANDO_NODE_SOCKET"):
            return NodeSocket(address, os.environ.get("PANDO_NODE_SECRET", ""))
        if "PANDO_INCARNATION" in os.environ:
            raise Error("the node of this child is too old to send for it: upgrade the node, or use pando.Client(urls, token=...)")
        raise Error("no cluster is known: set PANDO_URLS and PANDO_TOKEN, or use pando.Client(urls, token=...)")

    def _endpoints(self, urls: str | Sequence[str]) -> list[Endpoint]:
        if not urls:
            raise ValueError("urls is empty: pass the HTTP address of at least one node")
        return [Endpoint(url.strip(), self._tls, self._server_name) for url in (urls.split(",") if isinstance(urls, str) else urls)]


def _close(node_sockets: NodeSockets, only_abandoned: bool = False) -> None:
    for (pid, loop), node_socket in list(node_sockets.items()):
        if pid != os.getpid() or (only_abandoned and not node_socket.is_abandoned()):
            continue
        if node_sockets.pop((pid, loop), None) is not None:
            if loop.is_running():
                loop.call_soon_threadsafe(node_socket.close)
            else:
                node_socket.close()


def _batches(messages: Iterable[object]) -> list[list[Fields]]:
    if isinstance(messages, (str, bytes, bytearray, Mapping)):
        raise TypeError(f"send_many takes a list of messages, not one {type(messages).__name__}: use send for a single message")
    batches: list[list[Fields]] = []
    weight = 0
    for item in messages:
        message = item if isinstance(item, NewMessage) else NewMessage(item)
        weight += message._weight
        if not batches or len(batches[-1]) == BATCH or weight > MAX_PAYLOAD:
            batches.append([])
            weight = message._weight
        batches[-1].append(dict(message._fields))  # The copy may get a generated id.
    return batches


def _seconds(timeout: Duration) -> float:
    if not (limit := milliseconds("timeout", timeout)):
        raise ValueError("timeout must be more than zero")
    return limit / 1000


_loops: dict[int, asyncio.AbstractEventLoop] = {}


def _submit(coroutine: Coroutine[Any, Any, T]) -> concurrent.futures.Future[T]:
    """Runs a coroutine in the thread of the connections. A forked process starts its own."""
    if os.getpid() not in _loops:
        loop = asyncio.new_event_loop()
        if _loops.setdefault(os.getpid(), loop) is loop:
            threading.Thread(target=loop.run_forever, name="pando-client", daemon=True).start()
        else:
            loop.close()  # Another thread was faster.
    return asyncio.run_coroutine_threadsafe(coroutine, _loops[os.getpid()])


def _wait(coroutine: Coroutine[Any, Any, T]) -> T:
    future = _submit(coroutine)
    try:
        return future.result()
    finally:
        future.cancel()  # After Ctrl-C, the request is not repeated in the background.
