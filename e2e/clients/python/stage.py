"""The environment of a scenario: its names, clients that are closed at the end, and functions that wait."""

import threading
import time

from library import (
    Checker,
    Credentials,
    FilterExpression,
    Listener,
    Message,
    Producer,
    PushConsumer,
    SimpleConsumer,
    configuration_for,
    started,
)

# Visibility timeout of messages, and time limit of a long poll, in seconds.
INVISIBLE = 30
WAIT = 20


class Failed(Exception):
    """A check that failed, with a message for people."""


class Unsupported(Exception):
    """The reason why the library cannot run a scenario."""


def expect(what, found, wanted):
    if found != wanted:
        raise Failed(f"{what} is {found!r} instead of {wanted!r}")


def text(message):
    return message.body.decode(errors="replace")


def code_of(error):
    """The protocol's status code in an error of the library, or None."""
    while error is not None:
        code = getattr(error, "code", None)
        if isinstance(code, int):
            return code
        error = error.__cause__ or error.__context__
    return None


def refused(what, wanted, call):
    """Checks that the call is rejected with this status code."""
    try:
        call()
    except Exception as error:  # noqa: BLE001
        if code_of(error) != wanted:
            raise Failed(f"{what} was refused with {type(error).__name__}: {error} instead of code {wanted}") from error
        return
    raise Failed(f"{what} was not refused")


class Stage:
    def __init__(self, arguments, name, limit):
        self.arguments = arguments
        self.topic = self.group = f"{arguments.topic}-{name}"
        self._deadline = time.monotonic() + limit
        self._changed = threading.Condition()
        self._clients = []

    def configuration(self, endpoints=None, credentials=None):
        return configuration_for(self.arguments, endpoints or self.arguments.endpoints, credentials or Credentials())

    def producer(self, check=None, topic=None):
        def create():
            # The library needs a checker for transactions.
            checker = Checker(check) if check else None
            return Producer(self.configuration(), [topic or self.topic], checker, tls_enable=self.arguments.tls)

        return self._start(create, topic)

    def consumer(self, expression=None, topic=None, group=None):
        def create():
            subscription = {topic or self.topic: expression or FilterExpression()}
            return SimpleConsumer(
                self.configuration(), group or self.group, subscription, WAIT, tls_enable=self.arguments.tls
            )

        return self._start(create, topic)

    def push(self, consume, expression=None):
        def create():
            subscription = {self.topic: expression or FilterExpression()}
            listener = Listener(consume)
            return PushConsumer(self.configuration(), self.group, listener, subscription, tls_enable=self.arguments.tls)

        return self._start(create)

    def _start(self, create, topic=None):
        client = started(create, topic or self.topic, self.arguments.start_timeout)
        self._clients.append(client)
        return client

    def message(self, body, **fields):
        message = Message()
        message.topic = self.topic
        message.body = body.encode()
        properties = fields.pop("properties", {})
        for name, value in fields.items():
            setattr(message, name, value)
        for name, value in properties.items():
            message.add_property(name, value)
        return message

    def wait(self, what, condition):
        """Waits until the condition holds. Every change of its data must be followed by a call of changed()."""
        with self._changed:
            while not condition():
                left = self._deadline - time.monotonic()
                if left <= 0:
                    raise Failed(f"waited in vain for {what() if callable(what) else what}")
                self._changed.wait(min(left, 0.2))

    def changed(self, change):
        with self._changed:
            change()
            self._changed.notify_all()

    def deliveries(self, consumer, what, batch=32):
        """The messages in the order in which they arrive."""
        while time.monotonic() < self._deadline:
            yield from consumer.receive(batch, INVISIBLE)
        raise Failed(f"waited in vain for {what()}")

    def collect(self, consumer, wanted, acknowledge=True):
        """Receives messages with exactly these bodies, each once."""
        got = {}
        missing = set(wanted)
        if not missing:
            return got
        for message in self.deliveries(consumer, lambda: sorted(missing)):
            body = text(message)
            if body not in missing:
                raise Failed(f"{body} came {'again' if body in got else 'although it should not'}")
            missing.remove(body)
            got[body] = message
            if acknowledge:
                consumer.ack(message)
            if not missing:
                return got

    def close(self):
        """Closes the clients, but does not wait long for an unreachable broker."""
        threads = [threading.Thread(target=client.shutdown, daemon=True) for client in self._clients]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(2)
