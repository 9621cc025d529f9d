"""Corrects differences between moto and AWS that affect the cluster's safety, one file for each.
Call `apply` before the first request.
"""

from . import groups, hooks, images, lifecycle, refresh, subnets, templates, volumes


def apply() -> None:
    """Patches moto's classes in this process."""
    for correction in (subnets, lifecycle, volumes, images, templates, groups, hooks, refresh):
        correction.apply()
