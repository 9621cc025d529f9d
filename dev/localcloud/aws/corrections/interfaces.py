"""An instance gets the network interface that its launch template names, but only after the
instance that had it is `terminated`. moto ignores the interfaces of a template.
"""

from moto.ec2.exceptions import EC2ClientError


class InterfaceInUse(EC2ClientError):
    code = "InvalidNetworkInterface.InUse"

    def __init__(self, interface):
        super().__init__(self.code, f"Interface: [{interface.id}] in use.")


def of_group(group) -> list[dict]:
    """The interfaces for the group's next instance. Raises InterfaceInUse."""
    if not group.ec2_launch_template:
        return []
    version = group.ec2_launch_template.get_version(group.launch_template_version)
    wanted = version.data.get("NetworkInterfaces", [])
    for one in wanted:
        interface = group.ec2_backend.get_network_interface(one["NetworkInterfaceId"])
        if interface.instance:
            raise InterfaceInUse(interface)
    return wanted


def release(instance) -> None:
    """Frees the interfaces of a terminated instance."""
    for interface in instance.nics.values():
        interface.instance, interface.attachment_id, interface.status = None, None, "available"
