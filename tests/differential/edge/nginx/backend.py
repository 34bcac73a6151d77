"""The backend of both proxies: records requests and replies as their exchanges say."""

import contextlib
import socket
from dataclasses import dataclass, field
from threading import Event, Thread

from .cases import Exchange, Server
from .wire import PATIENCE_S, Cut, Malformed, Received, Wire


@dataclass
class Visit:
    """An exchange on its way through one proxy."""

    exchange: Exchange
    requests: list[Received] = field(default_factory=list)
    forwarded: Event = field(default_factory=Event)
    client_has_head: Event = field(default_factory=Event)
    abandoned: Event = field(default_factory=Event)


class Backend:
    def __init__(self, host: str, port: int) -> None:
        self.visits: dict[str, Visit] = {}
        # Requests that are malformed or belong to no exchange.
        self.strays: list[str] = []
        Thread(target=self.accept, args=[socket.create_server((host, port))], daemon=True).start()

    def accept(self, listener: socket.socket) -> None:
        while True:
            Thread(target=self.serve, args=[listener.accept()[0]], daemon=True).start()

    def serve(self, stream: socket.socket) -> None:
        with stream, contextlib.suppress(Cut):
            wire = Wire(stream)
            stream.settimeout(None)
            try:
                while self.answer(wire):
                    pass
            except Malformed as error:
                self.strays.append(f"malformed {error}")

    def answer(self, wire: Wire) -> bool:
        """Returns whether the connection stays open."""
        request = wire.head(r"[!-~]+ [^\0- ]+ HTTP/1\.1")
        visit = self.visits.get(request.headers.get("x-exchange", ""))
        if visit is None or visit.exchange.server != Server.REPLIES_BEFORE_BODY:
            wire.body(request, until_close=False)
        if visit is None:
            self.strays.append(request.line)
            return False
        visit.requests.append(request)
        exchange = visit.exchange
        if exchange.server == Server.PAUSES_AFTER_HEAD:
            wire.send(exchange.reply.head())
            visit.client_has_head.wait(PATIENCE_S)
            wire.send(exchange.reply.body)
        elif exchange.server != Server.STAYS_SILENT:
            wire.send(exchange.reply.text(), exchange.splits)
        visit.forwarded.set()
        if exchange.server in (Server.STAYS_SILENT, Server.REPLIES_BEFORE_BODY):
            wire.rest()
            visit.abandoned.set()
        return exchange.server == Server.REPLIES
