"""Instances get addresses of their subnet from .20 on (lower ones are for network interfaces).
Only a strict region reuses addresses.
"""

import ipaddress

from moto.ec2.exceptions import EC2ClientError
from moto.ec2.models.subnets import Subnet

FIRST_HOST = 20


class InsufficientFreeAddressesInSubnet(EC2ClientError):
    code = "InsufficientFreeAddressesInSubnet"

    def __init__(self, subnet_id: str):
        super().__init__(
            self.code, f"The subnet {subnet_id} has no free address left; addresses are not reused."
        )


def _next_address(subnet, instance) -> str:
    network = ipaddress.ip_network(subnet.cidr_block)
    offset = getattr(subnet, "next_host", FIRST_HOST)
    while offset < network.num_addresses - 1:
        address = str(network.network_address + offset)
        offset += 1
        if address not in subnet._subnet_ips:
            subnet.next_host = offset
            subnet._subnet_ips[address] = instance
            return address
    raise InsufficientFreeAddressesInSubnet(subnet.id)


def _lowest_address(subnet, instance) -> str:
    held = subnet._subnet_ips.items()
    subnet._subnet_ips = {address: one for address, one in held if one.state != "terminated"}
    subnet.next_host = FIRST_HOST
    return _next_address(subnet, instance)


def reuse_addresses() -> None:
    """A new instance gets the lowest free address, so a successor gets that of its predecessor."""
    Subnet.get_available_subnet_ip = _lowest_address


def apply() -> None:
    Subnet.get_available_subnet_ip = _next_address
