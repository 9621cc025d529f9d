"""Reads podman's default seccomp profile, and writes one that is as strict as Docker's.

podman lets a container create namespaces and mount in them. Docker does not.
"""

import errno
import json
import sys

FORBIDDEN = """fsconfig fsmount fsopen fspick keyctl mount mount_setattr move_mount open_tree
    pivot_root setns umount umount2 unshare""".split()
# All CLONE_NEW* flags of clone(2).
NAMESPACE_FLAGS = 0x7E020000

profile = json.load(sys.stdin)

# A call without a rule fails with ENOSYS. So libc falls back from clone3, whose flags no filter can
# read, to clone.
removed = {*FORBIDDEN, "clone", "clone3"}
for rule in profile["syscalls"]:
    rule["names"] = [name for name in rule["names"] if name not in removed]

no_namespace = {"index": 0, "op": "SCMP_CMP_MASKED_EQ", "value": NAMESPACE_FLAGS, "valueTwo": 0}
profile["syscalls"] += [
    {"names": FORBIDDEN, "action": "SCMP_ACT_ERRNO", "errnoRet": errno.EPERM},
    {"names": ["clone"], "action": "SCMP_ACT_ALLOW", "args": [no_namespace]},
]

json.dump(profile, sys.stdout)
