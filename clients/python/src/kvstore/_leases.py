"""The operations for the server's lease calls."""

from collections.abc import Iterable
from dataclasses import dataclass

from kvstore import _arguments as arguments
from kvstore._arguments import Ttl
from kvstore._operations import Operation, new_request_id
from kvstore.v1 import kv_pb2


@dataclass(frozen=True, slots=True)
class LeaseInfo:
    """The state of a lease on the server."""

    id: int
    #: The seconds that the grant and each renewal allow.
    granted_ttl: int
    #: Seconds left, rounded up.
    ttl: int
    #: The user who was granted the lease. Empty without authentication.
    owner: str
    #: Up to 1,000 attached keys, if they were requested.
    keys: tuple[str, ...] = ()
    #: True if `keys` may be incomplete.
    more_keys: bool = False


def grant(ttl: Ttl, request_id: str | None) -> Operation[int]:
    """Creates a lease. The result is its id."""
    request = kv_pb2.GrantLeaseRequest(ttl=arguments.required_ttl(ttl), request_id=new_request_id(request_id))
    return Operation("grant_lease", request, lambda response: int(response.id), write=True)


def renew(ids: Iterable[int]) -> Operation[list[int]]:
    """Renews leases. The result lists the leases that have ended."""
    request = kv_pb2.RenewLeasesRequest(
        ids=[arguments.lease_id("ids", each) for each in arguments.instances("ids", ids, int)]
    )
    return Operation("renew_leases", request, lambda response: list(response.ended), write=True)


def revoke(id: int) -> Operation[bool]:
    """Ends a lease. The result is whether it existed."""
    request = kv_pb2.RevokeLeaseRequest(id=arguments.lease_id("id", id))
    return Operation("revoke_lease", request, lambda response: bool(response.revoked), write=True)


def get(id: int, keys: bool) -> Operation[LeaseInfo | None]:
    """Describes a lease."""

    def decode(lease: kv_pb2.GetLeaseResponse | None) -> LeaseInfo | None:
        if lease is None:
            return None
        return LeaseInfo(id, lease.granted_ttl, lease.ttl, lease.owner, tuple(lease.keys), lease.more_keys)

    request = kv_pb2.GetLeaseRequest(id=arguments.lease_id("id", id), keys=arguments.flag("keys", keys))
    return Operation("get_lease", request, decode, missing="LEASE_NOT_FOUND")


class LeasePages:
    """A cursor over the user's leases."""

    def __init__(self, page_size: int | None) -> None:
        self._page_size = arguments.whole("page_size", page_size)
        self._token = ""
        self.finished = False

    def page(self) -> Operation[list[LeaseInfo]]:
        """Reads the next page."""
        request = kv_pb2.ListLeasesRequest(limit=self._page_size, page_token=self._token)
        return Operation("list_leases", request, self._decode)

    def _decode(self, response: kv_pb2.ListLeasesResponse) -> list[LeaseInfo]:
        self._token = response.next_page_token
        self.finished = not self._token
        return [LeaseInfo(lease.id, lease.granted_ttl, lease.ttl, lease.owner) for lease in response.leases]
