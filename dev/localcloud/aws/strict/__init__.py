"""What `vpctl dev up --strict` adds to a region, so that a mistake shows here and not on AWS.

- `keys`, `policies`: each role has expiring keys, which allow only what the template allows.
- `calls`, `s3`: check each request against these.
- `delays`: EC2 is slow, throttles, lists late and reuses addresses.
- `instances`: an instance's role, hop limit and security groups.
"""

from collections.abc import Callable, Iterable

from stacks.stack import Stack

from . import calls, delays, instances, s3
from .keys import Keys


class Strict:
    def __init__(self, services: str, stacks: Callable[[], Iterable[Stack]]):
        """`services` is the region's own address. Patches moto, and starts a service for S3."""
        self.services, self.stacks = services, stacks
        self.keys = Keys(stacks)
        self.unreliable = delays.Unreliable()
        delays.apply()
        s3.serve(self.keys)

    def answer(self, environ, start_response, service):
        """Passes a request to the WSGI application `service`, if AWS would serve it."""
        call = calls.Call(environ)
        if refusal := calls.refusal(call, self.keys):
            return call.fail(start_response, *refusal)
        is_of_role = self.keys.is_of_role(call.access_key)
        return self.unreliable.answer(call, is_of_role, start_response, service)

    def for_instance_manager(self, list_instances: Callable[[], list[dict]]) -> list[dict]:
        """Changes the instance manager's list. The caller holds the lock on moto's state."""
        delays.advance()
        listed = list_instances()
        for stack in self.stacks():
            instances.configure(stack, listed, self.keys, self.services)
        return delays.for_instance_manager(listed)
