"""Corrects differences between moto and AWS that affect the cluster's safety, one file for each.
Call `apply` before the first request.
"""

from . import (
    account,
    groups,
    hooks,
    images,
    lifecycle,
    subnets,
    templates,
    volumes,
)


def apply() -> None:
    """Patches moto's classes in this process."""
    of_ec2 = (subnets, lifecycle, volumes, images, templates)
    for correction in (*of_ec2, groups, hooks, account):
        correction.apply()
