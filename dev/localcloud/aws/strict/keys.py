"""Temporary keys, and what their roles may do."""

import datetime
import secrets
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from stacks.resources import Resource
from stacks.stack import Stack

from . import policies

# STS's shortest session. On EC2 it is six hours.
INSTANCE_KEYS_S = 900
# A Lambda never sees its keys expire, because AWS starts a new process before.
LAMBDA_KEYS_S = 30 * 24 * 3600
# Keys get successors after this part of their time, well before the clients renew them.
RENEW_AFTER = 1 / 3


@dataclass(frozen=True)
class Session:
    # None: an operator, who may do everything.
    role: Resource | None
    expires_unix_s: float
    access_key: str = field(default_factory=lambda: "ASIA" + secrets.token_hex(8).upper())
    secret_key: str = field(default_factory=lambda: secrets.token_urlsafe(30))
    token: str = field(default_factory=lambda: secrets.token_urlsafe(90))

    def environment(self) -> dict[str, str]:
        return {
            "AWS_ACCESS_KEY_ID": self.access_key,
            "AWS_SECRET_ACCESS_KEY": self.secret_key,
            "AWS_SESSION_TOKEN": self.token,
        }

    def metadata(self) -> dict[str, str]:
        """As the metadata service has them."""
        expires = datetime.datetime.fromtimestamp(self.expires_unix_s, datetime.UTC)
        return {
            "AccessKeyId": self.access_key,
            "SecretAccessKey": self.secret_key,
            "Token": self.token,
            "Expiration": f"{expires:%FT%TZ}",
        }


class Keys:
    def __init__(self, stacks: Callable[[], Iterable[Stack]]):
        self._stacks = stacks
        self._lock = threading.RLock()
        self._by_access_key: dict[str, Session] = {}
        self._by_holder: dict[str, Session] = {}
        self._calls: dict[str, Counter[str]] = defaultdict(Counter)
        self._denied: set[str] = set()

    def issue(self, role: Resource | None, seconds: float) -> Session:
        session = Session(role, time.time() + seconds)
        self._by_access_key[session.access_key] = session
        return session

    def current(self, holder: str, role: Resource, seconds: float = INSTANCE_KEYS_S) -> Session:
        """The keys of an instance or a Lambda. Earlier ones stay valid until they expire."""
        with self._lock:
            session = self._by_holder.get(holder)
            if not session or session.expires_unix_s - time.time() < seconds * (1 - RENEW_AFTER):
                session = self._by_holder[holder] = self.issue(role, seconds)
            return session

    def of_lambda(self, role: Resource) -> dict[str, str]:
        """Variables for its environment."""
        return self.current(role.id, role, LAMBDA_KEYS_S).environment()

    def find(self, access_key: str, token: str) -> Session | None:
        """None if they are unknown, have expired, or the token is wrong."""
        session = self._by_access_key.get(access_key)
        if session and session.token == token and time.time() < session.expires_unix_s:
            return session
        self.deny(session, "has used a wrong or expired token")
        return None

    def is_of_role(self, access_key: str) -> bool:
        return (session := self._by_access_key.get(access_key)) is not None and bool(session.role)

    def authorize(self, session: Session, action: str, resource: str, context=None) -> bool:
        """Whether the role's policies allow a request. Counts it for `report`."""
        with self._lock:
            self._calls[_name(session)][action] += 1
        if self.allows(session, action, resource, context):
            return True
        self.deny(session, f"may not call {action} on {resource}")
        return False

    def allows(self, session: Session, action: str, resource: str, context=None) -> bool:
        if not session.role:
            return True
        statements = (
            statement
            for stack in self._stacks()
            for policy in stack.find("AWS::IAM::RolePolicy", RoleName=session.role.id)
            for statement in policy.properties["PolicyDocument"]["Statement"]
        )
        return policies.allows(statements, action, resource, context or {})

    def report(self) -> dict:
        """`calls` has a number for each role and action. `denied` has sentences."""
        with self._lock:
            calls = {role: dict(counts) for role, counts in self._calls.items()}
            return {"calls": calls, "denied": sorted(self._denied)}

    def deny(self, session: Session | None, what: str) -> None:
        """Records a refusal for `report`, and logs it the first time."""
        reason = f"{_name(session)} {what}"
        with self._lock:
            if reason not in self._denied:
                self._denied.add(reason)
                print(f"denied: {reason}", flush=True)


def _name(session: Session | None) -> str:
    return session.role.name if session and session.role else "an operator"
