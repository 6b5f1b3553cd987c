"""The official client.

This module also finds out what the library does not report: queue and offset of a message, and the number of requests
for one send. It changes nothing in requests and answers.
"""

import asyncio
import concurrent.futures
import itertools
import logging
import threading
import time
from importlib.metadata import version

import grpc
import rocketmq.v5.consumer.consumer as consumer_module
from rocketmq import (
    ClientConfiguration,
    ConsumeResult,
    Credentials,
    FilterExpression,
    Message,
    MessageListener,
    Producer,
    PushConsumer,
    SimpleConsumer,
    TransactionChecker,
    TransactionResolution,
)
from rocketmq.grpc_protocol import FilterType

VERSION = version("rocketmq-python-client")

# The pause between two attempts to start, in seconds.
START_PAUSE = 0.5

# Codes for invalid requests. Such a request had no effect, even if the library repeated it.
CERTAIN_REFUSALS = [range(40000, 40200), range(40300, 40500), range(41300, 41400), range(43100, 43200)]

logging.getLogger("asyncio").setLevel(logging.CRITICAL)


class ObservedMessage(Message):
    """A message that keeps its queue and offset."""

    queue_id = None
    queue_offset = None

    def fromProtobuf(self, message):  # noqa: N802, the library's name
        super().fromProtobuf(message)
        self.queue_id = message.system_properties.queue_id
        self.queue_offset = message.system_properties.queue_offset
        return self


consumer_module.Message = ObservedMessage


class ObservedQueues:
    """A consumer that remembers the queue of each message."""

    async def _receive_coroutine(self, queue, req, timeout):
        messages = await super()._receive_coroutine(queue, req, timeout)
        for message in messages:
            message.queue = f"{req.message_queue.broker.name}/{message.queue_id}"
        return messages


class ObservedSimpleConsumer(ObservedQueues, SimpleConsumer):
    pass


class ObservedPushConsumer(ObservedQueues, PushConsumer):
    pass


class ObservedProducer(Producer):
    """A producer that counts the requests of each send. Each send runs in one thread."""

    def __init__(self, *arguments, **named):
        super().__init__(*arguments, **named)
        self._tries = threading.local()
        send = self.rpc_client.send_message_async

        def counted(*arguments, **named):
            self._tries.count = self.tries() + 1
            return send(*arguments, **named)

        self.rpc_client.send_message_async = counted

    def tries(self):
        return getattr(self._tries, "count", 0)

    def forget_tries(self):
        self._tries.count = 0


def configuration(arguments):
    user = Credentials(arguments.access_key, arguments.secret_key) if arguments.access_key else Credentials()
    return configuration_for(arguments, arguments.endpoints, user)


def configuration_for(arguments, endpoints, user):
    timeout = {"request_timeout": arguments.request_timeout} if arguments.request_timeout else {}
    return ClientConfiguration(endpoints, user, **timeout)


class Listener(MessageListener):
    """Passes every message to a function."""

    def __init__(self, consume):
        self._consume = consume

    def consume(self, message):
        return self._consume(message)


class Checker(TransactionChecker):
    """Answers transaction checks with a function."""

    def __init__(self, check):
        self._check = check

    def check(self, message):
        return self._check(message)


def new_producer(arguments, check=None):
    def create():
        checker = Checker(check) if check else None
        return ObservedProducer(configuration(arguments), [arguments.topic], checker, tls_enable=arguments.tls)

    return started(create, arguments.topic, arguments.start_timeout)


def subscription(arguments):
    kind = FilterType.SQL if arguments.sql else FilterType.TAG
    return {arguments.topic: FilterExpression(arguments.filter, kind)}


def new_push_consumer(arguments, consume):
    def create():
        return ObservedPushConsumer(
            configuration(arguments),
            arguments.group,
            Listener(consume),
            subscription(arguments),
            consumption_thread_count=arguments.in_flight,
            tls_enable=arguments.tls,
        )

    return started(create, arguments.topic, arguments.start_timeout)


def new_consumer(arguments):
    def create():
        return ObservedSimpleConsumer(
            configuration(arguments),
            arguments.group,
            subscription(arguments),
            await_duration=arguments.wait,
            tls_enable=arguments.tls,
        )

    return started(create, arguments.topic, arguments.start_timeout)


def started(create, topic, timeout):
    """Starts a client and waits for the route of the topic. It retries, because the broker may still be starting.

    There is always a second attempt. If an answer comes too fast, the library opens its command stream in the caller's
    thread, which has no event loop. Then the start of a push consumer fails after ten seconds.
    """
    deadline = time.monotonic() + timeout
    for attempt in itertools.count():
        client = create()
        try:
            client.startup()
            # The library also starts without a route, but then every call fails.
            client._retrieve_topic_route_data(topic)
            return client
        except Exception:
            if client.is_running:
                client.shutdown()
            if attempt > 0 and time.monotonic() > deadline:
                raise
            time.sleep(START_PAUSE)


def explain(error):
    """Code and text of the error, and whether the operation certainly had no effect."""
    code = getattr(error, "code", None)
    if isinstance(error, grpc.RpcError) and callable(code):
        return code().name, f"{type(error).__name__}: {error.details()}", False
    if isinstance(error, (asyncio.TimeoutError, concurrent.futures.TimeoutError)):
        return "TIMEOUT", "TimeoutError: no answer in time", False
    text = f"{type(error).__name__}: {error}"
    if isinstance(code, int) and code:
        return code, text, any(code in codes for codes in CERTAIN_REFUSALS)
    return None, text, False
