"""Sends and asks from inside a child, through the socket of its node."""

from __future__ import annotations

import asyncio
import itertools
import json
import time

from ._content import Fields, Reply, get_bytes, give_ids, to_line
from ._errors import Error, Forbidden, MailboxFull, NoReply, Refused, Timeout, Unavailable

# This holds the largest reply, even if every byte is escaped.
MAX_LINE = 8 << 20
# The node reports a late reply itself, with the reason. It gets this many seconds more to do so.
GRACE = 5.0
# The seconds between two tries. The node itself tries for ten seconds before it reports that there is no leader.
PAUSE = 0.1
KINDS: dict[str, type[Error]] = {
    "refused": Refused,
    "forbidden": Forbidden,
    "full": MailboxFull,
    "dead": NoReply,
    "timeout": Timeout,
    "unavailable": Unavailable,
}


class NodeSocket:
    """One connection for all requests. Every message has an id, so it counts once if a request is repeated."""

    def __init__(self, address: str, secret: str) -> None:
        self._address, self._secret = address, secret
        self._writer: asyncio.StreamWriter | None = None
        self._reading: asyncio.Task[None] | None = None
        self._connecting = asyncio.Lock()
        self._refs = itertools.count(1)
        self._pending: dict[int, asyncio.Future[Fields]] = {}

    async def send(self, to: str, messages: list[Fields], delay_ms: int, timeout: float) -> list[str]:
        ids = give_ids(messages)
        await self._call({"op": "send", "to": to, "messages": messages, **({"delay_ms": delay_ms} if delay_ms else {})}, timeout)
        return ids

    async def ask(self, to: str, message: Fields, timeout: float) -> Reply:
        (id,) = give_ids([message])
        answer = await self._call({"op": "ask", "to": to, "message": message}, timeout)
        return Reply(id, get_bytes(answer, "reply") or b"")

    async def close(self) -> None:
        if self._writer and self._reading:
            self._writer.transport.abort()
            await self._reading

    async def _call(self, request: Fields, timeout: float) -> Fields:
        deadline, left = time.monotonic() + timeout, timeout
        while True:
            try:
                if request["op"] == "ask":
                    return await self._try({**request, "timeout_ms": max(round(left * 1000), 1)}, left + GRACE)
                return await self._try(request, left)
            except Unavailable:
                left = deadline - time.monotonic() - PAUSE
                if left <= 0:
                    raise
            await asyncio.sleep(PAUSE)

    async def _try(self, request: Fields, timeout: float) -> Fields:
        writer, ref = await self._connect(), next(self._refs)
        self._pending[ref] = asyncio.get_running_loop().create_future()
        try:
            # The callers wait for their answers, which bounds what the writer has to buffer.
            writer.write(to_line({**request, "ref": ref}))
            answer = await asyncio.wait_for(self._pending[ref], timeout)
        except asyncio.TimeoutError:
            raise Unavailable("the node did not answer in time: the message may or may not be stored") from None
        finally:
            del self._pending[ref]
        if answer["op"] == "error":
            raise KINDS.get(answer.get("kind", ""), Error)(answer["error"])
        return answer

    async def _connect(self) -> asyncio.StreamWriter:
        async with self._connecting:
            if self._writer is None:
                address = "\0" + self._address[1:] if self._address.startswith("@") else self._address
                try:
                    reader, self._writer = await asyncio.open_unix_connection(address, limit=MAX_LINE)
                except OSError as error:
                    raise Unavailable(f"cannot connect to the node at {self._address}: {error}") from None
                self._writer.write(to_line({"op": "hello", "secret": self._secret}))
                self._reading = asyncio.create_task(self._read(reader, self._writer))
            return self._writer

    async def _read(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        why = "the node closed the connection"
        last: Fields | None = None
        try:
            while line := await reader.readline():
                answer = json.loads(line)
                if answer.get("ref") is None:
                    last = answer  # An error without a ref is about the connection, and so about every request.
                    break
                waiting = self._pending.get(answer["ref"])
                if waiting and not waiting.done():
                    waiting.set_result(answer)
        except (OSError, ValueError) as error:
            why = f"the connection to the node broke ({error})"
        self._writer = None
        writer.close()
        for waiting in self._pending.values():
            if not waiting.done():
                waiting.set_result(last or {"op": "error", "kind": "unavailable", "error": f"{why}: the message may or may not be stored"})
